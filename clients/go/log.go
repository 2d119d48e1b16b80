package spillgate

import (
	"log"
	"sync"
	"time"
)

const logInterval = time.Minute

// outageLog reports an outage in a few lines, however many requests it affects.
type outageLog struct {
	logger *log.Logger
	policy Policy

	mutex      sync.Mutex
	unreported int
	reportedAt time.Time
}

func (l *outageLog) left(address string, cause error) {
	l.logger.Printf("spillgate is unavailable at %s: %v", address, cause)
}

func (l *outageLog) back(address string) {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	if l.unreported > 0 {
		l.report()
	}
	l.logger.Printf("spillgate is back at %s", address)
}

// undecided counts a check that no node has decided.
func (l *outageLog) undecided() {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	l.unreported++
	if time.Since(l.reportedAt) >= logInterval {
		l.report()
	}
}

func (l *outageLog) report() {
	outcome := map[Policy]string{Allow: "passed uncounted", Deny: "were denied", Fail: "failed"}[l.policy]
	l.logger.Printf("requests that %s, because spillgate did not decide them: %d", outcome, l.unreported)
	l.unreported = 0
	l.reportedAt = time.Now()
}
