package spillgate

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"os"
	"regexp"
	"strings"
	"sync/atomic"
	"time"
	"unicode"
)

const defaultURL = "http://127.0.0.1:8470"

var (
	oneAddress = regexp.MustCompile(`[^\s,;]+`)
	// An access token may have slashes, so url.Parse can't find it.
	withToken = regexp.MustCompile(`^(\w+://)?(?:[^:]*:)?(.*)@(.*)$`)
	// A query may have an access token. So may an address that ends early, because its token has a comma.
	maybeToken = regexp.MustCompile(`(://:|[?#]).*`)
)

// newNodes returns the nodes in order of preference.
func newNodes(life context.Context, options Options, log *outageLog) ([]*node, error) {
	several := split(os.Getenv("SPILLGATE_URLS"))
	single := split(os.Getenv("SPILLGATE_URL"))

	var addresses []string
	defaults := map[string]bool{}
	for _, list := range [][]string{{defaultURL}, single, several} {
		for _, address := range list {
			defaults[address] = true
			addresses = list
		}
	}
	if given := split(strings.Join(options.URLs, ",")); len(given) > 0 {
		addresses = given
	}

	for _, address := range addresses {
		if _, token := splitToken(address); options.Token == "" {
			options.Token = token
		}
	}

	nodes := make([]*node, len(addresses))
	for index, address := range addresses {
		own := options
		if own.Token == "" && defaults[address] {
			own.Token = os.Getenv("SPILLGATE_TOKEN")
		}

		server, err := newEndpoint(address, own)
		if err != nil {
			return nil, err
		}
		nodes[index] = &node{endpoint: server, timeout: options.Timeout, log: log, life: life}
	}
	return nodes, nil
}

func split(list string) []string {
	addresses := oneAddress.FindAllString(list, -1)
	for index, address := range addresses {
		addresses[index] = strings.TrimRight(address, "/")
	}
	return addresses
}

// splitToken splits "http://:TOKEN@host" into the address and the access token.
func splitToken(address string) (string, string) {
	parts := withToken.FindStringSubmatch(address)
	if parts == nil || strings.HasPrefix(address, "unix:") {
		return address, ""
	}

	token, err := url.PathUnescape(parts[2])
	if err != nil {
		token = parts[2]
	}
	return parts[1] + parts[3], token
}

// firstToken returns the first line of a token file's text.
func firstToken(text string) (string, error) {
	line, _, _ := strings.Cut(strings.TrimSpace(strings.TrimPrefix(text, "\ufeff")), "\n")
	token := strings.TrimSpace(line)
	if strings.IndexFunc(token, unicode.IsControl) >= 0 {
		return "", errors.New("spillgate: the access token has a control character, which no header can carry")
	}
	return token, nil
}

func newEndpoint(address string, options Options) (endpoint, error) {
	name, _ := splitToken(address)
	parsed, err := url.Parse(name)
	isSocket := err == nil && parsed.Scheme == "unix" && parsed.Path != ""
	isWeb := err == nil && (parsed.Scheme == "http" || parsed.Scheme == "https") && parsed.Hostname() != ""
	if !isSocket && !isWeb || maybeToken.MatchString(name) {
		shown := maybeToken.ReplaceAllString(name, "$1...")
		return endpoint{}, fmt.Errorf("spillgate: the address %q must be like http://host:port or unix:/path", shown)
	}
	if options.TLS != nil && parsed.Scheme != "https" {
		return endpoint{}, fmt.Errorf("spillgate: the address %q must begin with https://, because TLS is set", name)
	}

	token, err := firstToken(options.Token)
	if err != nil {
		return endpoint{}, err
	}

	base := name
	// The request's timeout comes first. This one ends the attempts that newer versions of Go continue after it.
	dialer := &net.Dialer{Timeout: options.Timeout + time.Minute}
	dial := func(ctx context.Context, _, address string) (net.Conn, error) {
		return dialAny(ctx, dialer, address)
	}
	if isSocket {
		base = "http://localhost"
		dial = func(ctx context.Context, _, _ string) (net.Conn, error) {
			return dialer.DialContext(ctx, "unix", parsed.Path)
		}
	}

	hasClosed := &atomic.Bool{}
	// Unlike the default transport, this one ignores HTTP_PROXY.
	transport := &http.Transport{
		DialContext:         notingCloses(dial, hasClosed),
		TLSClientConfig:     options.TLS,
		TLSHandshakeTimeout: dialer.Timeout,
		MaxIdleConnsPerHost: 100,
		IdleConnTimeout:     10 * time.Minute,
	}
	return endpoint{name: name, base: base, token: token, transport: transport, hasClosed: hasClosed}, nil
}
