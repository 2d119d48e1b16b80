package spillgate

import (
	"net/http"
	"sync"
	"time"
)

const (
	probeInterval = time.Second
	// probeWait is how long a call waits for /readyz.
	probeWait = 100 * time.Millisecond
)

type state int

const (
	up state = iota
	// down is a node that fails quickly, for example because it refuses connections or drains.
	down
	// silent is a node that lets requests time out.
	silent
)

// node is an endpoint with a circuit breaker. After a failure, only its /readyz brings it back.
type node struct {
	endpoint
	timeout time.Duration
	log     *outageLog

	mutex      sync.Mutex
	state      state
	isProbing  bool
	probeAt    time.Time
	rejectedAt time.Time
}

// probedState returns the node's state. If a probe is due, it first starts one, and waits a moment for that.
func (n *node) probedState() state {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	if n.state == up || n.isProbing || time.Now().Before(n.probeAt) {
		return n.state
	}

	n.isProbing = true
	done := make(chan struct{})
	go n.probe(done)

	n.mutex.Unlock()
	select {
	case <-done:
	case <-time.After(probeWait):
	}
	n.mutex.Lock()
	return n.state
}

// probe may take the whole timeout, so that a distant node can come back too.
func (n *node) probe(done chan<- struct{}) {
	defer close(done)
	_, failed := n.send(http.MethodGet, "/readyz", nil, n.timeout)

	n.mutex.Lock()
	defer n.mutex.Unlock()
	n.isProbing = false
	n.probeAt = time.Now().Add(probeInterval)
	n.state = stateAfter(failed)
	if failed == nil {
		n.log.back(n.name)
	}
}

// leave opens the circuit breaker, unless the node was only slow with this request. Otherwise one key that waits for
// far peers would let all other keys pass uncounted.
func (n *node) leave(failed *failure) {
	if failed.timedOut {
		if _, notReady := n.send(http.MethodGet, "/readyz", nil, probeWait); notReady == nil {
			return
		}
	}

	n.mutex.Lock()
	defer n.mutex.Unlock()
	if n.state == up {
		n.log.left(n.name, failed.cause)
		n.probeAt = time.Now().Add(probeInterval)
		// If the node's machine is gone, nothing else closes these.
		n.transport.CloseIdleConnections()
	}
	n.state = stateAfter(failed)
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

func stateAfter(failed *failure) state {
	switch {
	case failed == nil:
		return up
	case failed.timedOut:
		return silent
	default:
		return down
	}
}
