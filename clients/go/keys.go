package spillgate

import (
	"crypto/sha256"
	"fmt"
	"net/netip"
	"strings"
	"unicode/utf8"
)

const (
	longestKey    = 1024
	longestPrefix = 128
)

var (
	nat64 = netip.MustParsePrefix("64:ff9b::/96")
	// Under this prefix, the place of the IPv4 address varies.
	localNAT64 = netip.MustParsePrefix("64:ff9b:1::/48")
)

// AddressKey returns the key of a client's address, as spillgate's rules for gateways spell it. For IPv6 that is the
// /64, because one client has all of it. The address may have brackets, a zone and a port, like Request.RemoteAddr of
// net/http. Any other text is returned unchanged.
func AddressKey(address string) string {
	ip, err := parseAddress(address)
	switch {
	case err != nil:
		return address
	case nat64.Contains(ip):
		bytes := ip.As16()
		return netip.AddrFrom4(*(*[4]byte)(bytes[12:])).String()
	case ip.Unmap().Is4() || localNAT64.Contains(ip):
		return ip.Unmap().String()
	default:
		return netip.PrefixFrom(ip, 64).Masked().String()
	}
}

func parseAddress(text string) (netip.Addr, error) {
	text = strings.TrimLeft(strings.Trim(text, " \t\""), "[")
	if end := strings.IndexAny(text, "]%"); end >= 0 {
		text = text[:end]
	}

	ip, err := netip.ParseAddr(text)
	if colon := strings.LastIndex(text, ":"); err != nil && colon >= 0 {
		return netip.ParseAddr(text[:colon])
	}
	return ip, err
}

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
