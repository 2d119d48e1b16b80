package spillgate

import (
	"crypto/tls"
	"errors"
	"fmt"
	"log"
	"time"
)

// Options are the settings of a client. Each has a default.
type Options struct {
	// URLs are the nodes in order of preference, like "http://host:port", "https://host" or "unix:/path".
	// The default is SPILLGATE_URLS, or SPILLGATE_URL, or "http://127.0.0.1:8470".
	URLs []string
	// Token is the access token. SPILLGATE_TOKEN is the default for the addresses that URLs has by default.
	Token string
	// Timeout is how long to wait for one node. The default is 1 s, because a healthy node can hold a check for 900 ms.
	Timeout time.Duration
	// Prefix stands before each key, to keep the keys of several applications apart.
	Prefix string
	// TLS has the certificates for all addresses, which must then begin with "https://".
	TLS *tls.Config
	// Unavailable says what becomes of a check that no node decides.
	Unavailable Policy
	// Logger gets the messages about outages and errors. The default is the standard logger.
	Logger *log.Logger
}

// Policy says what becomes of a check that no node decides.
type Policy int

const (
	// Allow lets the request pass uncounted. It is the default.
	Allow Policy = iota
	// Deny denies the request.
	Deny
	// Fail returns an error that wraps ErrUnavailable.
	Fail
)

func (p Policy) decision() Decision {
	return Decision{Allowed: p == Allow, Reason: "unavailable"}
}

// complete checks the options, and returns them with the defaults that are not about addresses.
func (o Options) complete() (Options, error) {
	if o.Unavailable < Allow || o.Unavailable > Fail {
		return o, errors.New("spillgate: Unavailable must be Allow, Deny or Fail")
	}

	if o.Timeout == 0 {
		o.Timeout = time.Second
	}
	// A number without a unit means nanoseconds. Each check would then time out, and pass uncounted.
	if o.Timeout < time.Millisecond {
		return o, fmt.Errorf("spillgate: the timeout is %v, it must be at least time.Millisecond", o.Timeout)
	}

	if o.Logger == nil {
		o.Logger = log.Default()
	}
	return o, nil
}
