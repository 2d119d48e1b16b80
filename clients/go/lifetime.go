package spillgate

import (
	"context"
	"sync"
)

// lifetime lets Close wait for a client's calls and probes. Its context ends the probes.
type lifetime struct {
	ctx     context.Context
	cancel  context.CancelFunc
	mutex   sync.Mutex
	running sync.WaitGroup
}

func newLifetime() *lifetime {
	ctx, cancel := context.WithCancel(context.Background())
	return &lifetime{ctx: ctx, cancel: cancel}
}

// enter reports whether work may begin. If so, exit must follow.
func (l *lifetime) enter() bool {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	if l.ctx.Err() != nil {
		return false
	}

	l.running.Add(1)
	return true
}

func (l *lifetime) exit() {
	l.running.Done()
}

func (l *lifetime) end() {
	l.mutex.Lock()
	l.cancel()
	l.mutex.Unlock()
	l.running.Wait()
}
