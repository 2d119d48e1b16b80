package spillgate

import (
	"context"
	"net"
	"sync/atomic"
	"time"
)

// attemptPause is how long an address of a name has before the next one is tried beside it.
const attemptPause = 100 * time.Millisecond

type dialFunc func(ctx context.Context, network, address string) (net.Conn, error)

// notingCloses makes connections that set hasClosed when they end. The transport does not tell that of an idle one.
func notingCloses(dial dialFunc, hasClosed *atomic.Bool) dialFunc {
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		connection, err := dial(ctx, network, address)
		if err != nil {
			return nil, err
		}
		return notedConn{connection, hasClosed}, nil
	}
}

type notedConn struct {
	net.Conn
	hasClosed *atomic.Bool
}

func (c notedConn) Close() error {
	c.hasClosed.Store(true)
	return c.Conn.Close()
}

// dialAny connects to the first address of a name that responds.
// The dialer alone waits at least 2 s for a silent one, so the call would time out before the next has its turn.
func dialAny(ctx context.Context, dialer *net.Dialer, address string) (net.Conn, error) {
	name, port, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}

	hosts, err := net.DefaultResolver.LookupHost(ctx, name)
	if err != nil {
		return nil, err
	}
	return dialFirst(ctx, dialer, hosts, port)
}

// dialFirst tries the first host. It tries the others too once that has failed, or is slow.
func dialFirst(ctx context.Context, dialer *net.Dialer, hosts []string, port string) (net.Conn, error) {
	if len(hosts) == 1 {
		return dialer.DialContext(ctx, "tcp", net.JoinHostPort(hosts[0], port))
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	pause, endPause := context.WithTimeout(ctx, attemptPause)
	defer endPause()

	other := make(chan net.Conn, 1)
	go func() {
		<-pause.Done()
		connection, err := dialFirst(ctx, dialer, hosts[1:], port)
		if err == nil {
			cancel()
		}
		other <- connection
	}()

	first, err := dialFirst(ctx, dialer, hosts[:1], port)
	if err == nil {
		cancel()
	}
	endPause()

	second := <-other
	if second == nil {
		return first, err
	}
	if first != nil {
		first.Close()
	}
	return second, nil
}
