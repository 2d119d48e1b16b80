package spillgate

import (
	"log"
	"sync"
	"time"
)

const logInterval = time.Minute

// outageLog reports an outage in a few lines, however many requests it affects.
type outageLog struct {
	logger   *log.Logger
	policy   Policy
	interval time.Duration

	mutex      sync.Mutex
	unreported int
	cause      string
	// pause runs from a report to the next one, so that the count comes out without a further request.
	pause *time.Timer
}

func (l *outageLog) left(address string, cause error) {
	l.logger.Printf("spillgate is unavailable at %s: %v", address, cause)
}

func (l *outageLog) back(address string) {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	l.report()
	l.logger.Printf("spillgate is back at %s", address)
}

// undecided counts a check that no node has decided.
func (l *outageLog) undecided(cause string) {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	l.unreported++
	l.cause = cause
	if l.pause == nil {
		l.reportAndPause()
	}
}

func (l *outageLog) reportAndPause() {
	l.report()
	l.pause = time.AfterFunc(l.interval, func() {
		l.mutex.Lock()
		defer l.mutex.Unlock()
		l.pause = nil
		if l.unreported > 0 {
			l.reportAndPause()
		}
	})
}

func (l *outageLog) close() {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	l.report()
	if l.pause != nil {
		l.pause.Stop()
	}
}

func (l *outageLog) report() {
	if l.unreported == 0 {
		return
	}

	outcome := map[Policy]string{Allow: "passed uncounted", Deny: "were denied", Fail: "failed"}[l.policy]
	l.logger.Printf("requests that %s, because spillgate did not decide them: %d (%v)", outcome, l.unreported, l.cause)
	l.unreported = 0
}
