package spillgate_test

import (
	"errors"
	"net/http/httptest"
	"os"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	spillgate "github.com/spillgate/spillgate/clients/go"
)

func openFiles() int {
	return len(must(os.ReadDir("/dev/fd")))
}

// hasGoroutines reports whether code of the package runs.
func hasGoroutines() bool {
	stacks := make([]byte, 1<<20)
	return strings.Contains(string(stacks[:runtime.Stack(stacks, true)]), "clients/go.")
}

func checkInParallel(client *spillgate.Client, checks int) {
	var callers sync.WaitGroup
	for ; checks > 0; checks-- {
		callers.Add(1)
		go func() {
			defer callers.Done()
			allowed(client, "ann", 1)
		}()
	}
	callers.Wait()
}

func TestNothingOutlivesClose(t *testing.T) {
	first := unstarted(t).start("")
	second := unstarted(t).start("")
	before := openFiles()
	client, lines := newClient(t, spillgate.Options{Timeout: time.Hour}, first, second)
	first.hang()
	until(t, "the second node decides, while a probe waits for the first", func() bool {
		_, err := checkWithin(client, time.Second/2)
		return err == nil
	})
	checkInParallel(client, 10)

	equal(t, client.Close(), nil)

	until(t, "all has ended", func() bool { return openFiles() <= before && !hasGoroutines() })
	equal(t, lines.count("\n"), 0)
}

func TestCloseWaitsForTheCallsUnderWay(t *testing.T) {
	node := unstarted(t).start("")
	client, _ := newClient(t, spillgate.Options{}, node)
	node.hang()
	underWay := make(chan spillgate.Decision)
	go func() { underWay <- must(client.Check(api("ann"))) }()
	until(t, "the call is under way", client.SuspectsFirstNode)

	var isResumed atomic.Bool
	time.AfterFunc(time.Second/10, func() {
		isResumed.Store(true)
		node.resume()
	})
	client.Close()

	equal(t, isResumed.Load(), true)
	equal(t, (<-underWay).Remaining, 2)
}

func TestAClosedClientLetsNothingPass(t *testing.T) {
	client, _ := newClient(t, spillgate.Options{}, unstarted(t).start(""))
	client.Close()

	_, err := client.Check(api("ann"))

	equal(t, errors.Is(err, spillgate.ErrClosed), true)
	equal(t, client.Admit(httptest.NewRecorder(), api("ann")), false)
}

func TestANodeThatIsLeftKeepsNoSocket(t *testing.T) {
	node := unstarted(t).start("")
	before := openFiles()
	client, _ := newClient(t, spillgate.Options{Timeout: time.Second}, node)
	checkInParallel(client, 30)

	node.hang()
	checkInParallel(client, 3)

	until(t, "the sockets are closed", func() bool { return openFiles() <= before })
}
