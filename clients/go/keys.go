package spillgate

import (
	"crypto/sha256"
	"fmt"
	"unicode/utf8"
)

const (
	longestKey    = 1024
	longestPrefix = 128
)

// validKey returns the key as the node has it. A hash replaces a key that the node would reject.
func validKey(prefix, key string) string {
	if key == "" || len(prefix)+len(key) > longestKey || !utf8.ValidString(key) {
		return prefix + hash(key)
	}
	return prefix + key
}

// validPrefix replaces a long prefix by its hash, so that keys have room.
func validPrefix(prefix string) string {
	if len(prefix) > longestPrefix || !utf8.ValidString(prefix) {
		return hash(prefix)
	}
	return prefix
}

func hash(text string) string {
	return fmt.Sprintf("%x", sha256.Sum256([]byte(text)))
}
