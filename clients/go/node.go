package spillgate

import (
	"context"
	"net/http"
	"sync"
	"time"
)

const (
	probeInterval = time.Second
	// probeWait is how long a call waits for /readyz.
	probeWait = 100 * time.Millisecond
	// A node is suspected if it is quiet for quietTime after a call, and then for suspicionWait after a probe.
	quietTime     = 100 * time.Millisecond
	suspicionWait = 50 * time.Millisecond
)

// state is what the client knows of a node. Calls prefer the lowest.
type state int

const (
	up state = iota
	// suspected is a node that may hang. Any response ends the suspicion.
	suspected
	// down is a node that fails quickly, for example because it refuses connections or has no share.
	down
	// silent is a node that lets requests time out. Only this state keeps all calls away.
	silent
)

// node is an endpoint with a circuit breaker. After a failure, only its /readyz brings it back.
type node struct {
	endpoint
	timeout time.Duration
	log     *outageLog
	life    context.Context

	mutex sync.Mutex
	state state
	cause error
	// heardAt is when a request last ended without a timeout.
	heardAt time.Time
	// probed is closed when the running probe ends. It is nil between probes.
	probed     chan struct{}
	probeAt    time.Time
	rejectedAt time.Time
}

// ask sends a call, and learns the node's state from it.
func (n *node) ask(ctx context.Context, path string, body []byte) (response, *failure) {
	n.mutex.Lock()
	state, cause := n.state, n.cause
	n.mutex.Unlock()
	if state == silent {
		return response{}, &failure{cause: cause}
	}

	begun := time.Now()
	watch := time.AfterFunc(quietTime, func() { n.suspect(n.life, begun) })

	got, failed := n.send(ctx, http.MethodPost, path, body, n.timeout)
	if failed != nil && failed.timedOut {
		n.awaitProbe(ctx, begun, probeWait)
	}
	if failed != nil && ctx.Err() != nil {
		// The watch goes on. Otherwise callers with short deadlines would stay with a node that hangs.
		return got, failed
	}
	watch.Stop()

	n.mutex.Lock()
	defer n.mutex.Unlock()
	n.note(failed, begun)
	return got, failed
}

// suspect makes calls prefer other nodes, unless this one has responded since that time, or does so to a probe.
func (n *node) suspect(ctx context.Context, since time.Time) {
	n.awaitProbe(ctx, since, suspicionWait)

	n.mutex.Lock()
	defer n.mutex.Unlock()
	if n.state == up && n.heardAt.Before(since) && ctx.Err() == nil {
		n.state = suspected
	}
}

// suspectIfUp asks a node that calls would go to whether it still wants them.
func (n *node) suspectIfUp(ctx context.Context) {
	n.mutex.Lock()
	isUp := n.state == up
	n.mutex.Unlock()
	if isUp {
		n.suspect(ctx, time.Now())
	}
}

// probedState returns the node's state. If a probe is due, it first starts one, and waits a moment for that.
func (n *node) probedState(ctx context.Context) state {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	if now := time.Now(); n.state != up && n.probed == nil && now.After(n.probeAt) {
		n.probeAt = now.Add(probeInterval)
		n.mutex.Unlock()
		n.awaitProbe(ctx, now, probeWait)
		n.mutex.Lock()
	}
	return n.state
}

// awaitProbe waits for a probe, unless the node has responded since that time. All callers share one probe.
func (n *node) awaitProbe(ctx context.Context, since time.Time, wait time.Duration) {
	n.mutex.Lock()
	isQuiet := n.heardAt.Before(since)
	if isQuiet && n.probed == nil {
		n.probeAt = time.Now().Add(probeInterval)
		n.probed = make(chan struct{})
		go n.probe()
	}
	probed := n.probed
	n.mutex.Unlock()
	if !isQuiet || probed == nil {
		return
	}

	ctx, cancel := withTimeout(ctx, wait)
	defer cancel()
	select {
	case <-probed:
	case <-ctx.Done():
	}
}

// probe may take the whole timeout, so that a distant node can come back too.
func (n *node) probe() {
	timeout := n.timeout
	if timeout < probeWait {
		timeout = probeWait
	}
	begun := time.Now()
	got, failed := n.send(n.life, http.MethodGet, "/readyz", nil, timeout)

	n.mutex.Lock()
	defer n.mutex.Unlock()
	close(n.probed)
	n.probed = nil
	if n.life.Err() != nil {
		return
	}

	if n.state < down && got.header.Get("Content-Type") == "application/problem+json" && !got.closes {
		// The node itself has responded, not a proxy. One that is cut off from some peers is not ready, but decides checks.
		// One that also closes the connection is drained.
		failed = nil
	}
	if n.state >= down && failed == nil {
		n.state = up
		n.log.back(n.name)
	}
	n.note(failed, begun)
}

// note takes the outcome of a request. The caller holds the mutex.
//
// A timeout does not count if the node has responded to anything else meanwhile. Otherwise one key that waits for far
// peers would let all other keys pass uncounted.
func (n *node) note(failed *failure, begun time.Time) {
	switch {
	case failed == nil:
		n.heardAt = time.Now()
		if n.state == suspected {
			n.state = up
		}
	case !failed.timedOut:
		n.heardAt = time.Now()
		n.leave(down, failed.cause)
	case n.heardAt.Before(begun):
		n.leave(silent, failed.cause)
	}
}

// leave opens the circuit breaker. The caller holds the mutex.
func (n *node) leave(next state, cause error) {
	if n.state < down {
		n.log.left(n.name, cause)
		n.probeAt = time.Now().Add(probeInterval)
		// If the node's machine is gone, nothing else closes these.
		n.transport.CloseIdleConnections()
	}
	n.state = next
	n.cause = cause
}

// reportRejection logs that the node rejects the access token, at most once a minute.
func (n *node) reportRejection(rejection error) {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	if time.Since(n.rejectedAt) >= logInterval {
		n.rejectedAt = time.Now()
		n.log.logger.Printf("%v; the next address is asked instead", rejection)
	}
}
