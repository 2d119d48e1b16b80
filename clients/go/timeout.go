package spillgate

import (
	"context"
	"runtime"
	"time"
)

// slices is well above the turns on a processor that a request needs, even with a new connection and TLS.
const slices = 10

// withTimeout returns a context that ends after the timeout, not counting the waits of a busy process for a processor.
// Otherwise load would make a healthy node seem to hang, and switch the limits off.
//
// The time passes in slices. After each, the goroutines that are ready to run get their turn.
func withTimeout(parent context.Context, timeout time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(parent)
	timer := time.AfterFunc(timeout/slices, func() {
		defer cancel()
		for slice := 1; slice < slices && ctx.Err() == nil; slice++ {
			runtime.Gosched()
			sleep(ctx, timeout/slices)
		}
	})

	return ctx, func() {
		timer.Stop()
		cancel()
	}
}

// sleep returns after the duration, or when the context ends.
func sleep(ctx context.Context, duration time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, duration)
	defer cancel()
	<-ctx.Done()
}
