package spillgate_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	spillgate "github.com/spillgate/spillgate/clients/go"
)

func TestAHangCostsOnlyTheRequestsUnderWay(t *testing.T) {
	first := unstarted(t).start("")
	second := unstarted(t).start("")
	client, lines := newClient(t, spillgate.Options{Timeout: time.Second}, first, second)

	first.hang()
	equal(t, must(client.Check(api("late"))).Reason, "unavailable")
	equal(t, second.used("late"), 0)

	var callers sync.WaitGroup
	for caller := 0; caller < 8; caller++ {
		callers.Add(1)
		go func() {
			defer callers.Done()
			allowed(client, "ann", 5)
		}()
	}
	callers.Wait()
	equal(t, second.used("ann"), 3)

	first.resume()
	awaitReturn(t, client, lines, first)
	equal(t, first.used("ann"), 0)
}

func TestNewCallsLeaveAHangingNodeBeforeAnyTimeout(t *testing.T) {
	first := unstarted(t).start("")
	second := unstarted(t).start("")
	client, lines := newClient(t, spillgate.Options{Timeout: 3 * patient}, first, second)

	first.hang()
	underWay := make(chan spillgate.Decision)
	go func() { underWay <- must(client.Check(api("early"))) }()
	until(t, "the node is suspected", client.SuspectsFirstNode)
	until(t, "the second node decides", func() bool {
		_, _ = checkWithin(client, time.Second)
		return second.used("ann") > 0
	})

	first.resume()
	equal(t, (<-underWay).Remaining, 2)
	allowed(client, "bob", 1)
	equal(t, first.used("bob"), 1)
	equal(t, lines.count("\n"), 0)
}

func TestCallersWithShortDeadlinesLeaveAHangingNodeToo(t *testing.T) {
	first := unstarted(t).start("")
	client, _ := newClient(t, spillgate.Options{Timeout: 3 * patient}, first, unstarted(t).start(""))
	first.hang()

	until(t, "the second node decides", func() bool {
		_, err := checkWithin(client, 80*time.Millisecond)
		return err == nil
	})
}

func TestASuspectedNodeIsAskedIfNoOtherResponds(t *testing.T) {
	hanging := unstarted(t).start("")
	hanging.hang()
	proxy := &daemon{url: serveRaw(t, "HTTP/1.1 502 Bad Gateway\r\n\r\n")}
	cases := map[string][]*daemon{"alone": nil, "dead": {unstarted(t)}, "hanging": {hanging}, "dead behind a proxy": {proxy}}

	for name, others := range cases {
		t.Run(name, func(t *testing.T) {
			slow := unstarted(t).start("").holding("/v1/checks", "/readyz")
			client, _ := newClient(t, spillgate.Options{URLs: []string{slow}}, others...)
			ctx, cancel := context.WithCancel(context.Background())
			defer cancel()
			go client.ChecksContext(ctx, spillgate.All, api("slow"))
			until(t, "the node is suspected", client.SuspectsFirstNode)

			equal(t, allowed(client, "ann", 5), 3)
		})
	}
}

func TestOneSlowCheckDoesNotSwitchOtherKeysOff(t *testing.T) {
	slowBatches := unstarted(t).start("").holding("/v1/checks")
	client, lines := newClient(t, spillgate.Options{URLs: []string{slowBatches}, Timeout: 3 * time.Second})

	equal(t, must(client.Checks(spillgate.All, api("slow"))).Results[0].Reason, "unavailable")

	equal(t, allowed(client, "ann", 4), 3)
	equal(t, []int{lines.count("is unavailable at"), lines.count(": no response within 3s)")}, []int{0, 1})
}

func TestASlowNodeThatIsNotReadyIsNotLeft(t *testing.T) {
	node := unstarted(t).startWithoutShare()
	client, lines := newClient(t, spillgate.Options{URLs: []string{node.holding("/v1/check")}, Timeout: 3 * time.Second})

	equal(t, must(client.Check(api("slow"))).Reason, "unavailable")

	equal(t, lines.count("is unavailable at"), 0)
}

// During a pause between probes, requests would pass uncounted although the only node is back.
func TestAProbeThatTimesOutIsFollowedByTheNextAtOnce(t *testing.T) {
	probes := make(chan time.Time, 100)
	hanging := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		probes <- time.Now()
		_, _ = io.Copy(io.Discard, r.Body)
		<-r.Context().Done()
	}))
	t.Cleanup(hanging.Close)
	client, _ := newClient(t, spillgate.Options{URLs: []string{hanging.URL}, Timeout: time.Second})

	// The first requests are the check and its own probes.
	var times []time.Time
	until(t, "two probes are about a timeout apart", func() bool {
		allowed(client, "ann", 1)
		for len(probes) > 0 {
			times = append(times, <-probes)
		}
		last := len(times) - 1
		return last >= 3 && times[last].Sub(times[last-1]) < 1800*time.Millisecond
	})
}

func TestABusyApplicationKeepsItsLimits(t *testing.T) {
	client, lines := newClient(t, spillgate.Options{Timeout: time.Second / 10}, unstarted(t).start(""))

	// Each goroutine computes for at least 10 ms at a time, so a turn on the processor takes longer than the timeout.
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	var isOver atomic.Bool
	defer isOver.Store(true)
	for worker := 0; worker < 15; worker++ {
		go func() {
			for !isOver.Load() {
			}
		}()
	}

	equal(t, allowed(client, "ann", 5), 3)
	equal(t, lines.count("\n"), 0)
}

func TestAnApplicationThatWasStoppedKeepsItsLimits(t *testing.T) {
	node := unstarted(t).start("")
	client, lines := newClient(t, spillgate.Options{Timeout: 3 * time.Second}, node)
	node.hang()
	underWay := make(chan spillgate.Decision)
	go func() { underWay <- must(client.Check(api("ann"))) }()
	until(t, "the node is suspected", client.SuspectsFirstNode)

	script := "kill -STOP %[1]d; kill -CONT %[2]d; sleep 3.5; kill -CONT %[1]d"
	equal(t, exec.Command("sh", "-c", fmt.Sprintf(script, os.Getpid(), node.command.Process.Pid)).Run(), nil)

	equal(t, (<-underWay).Remaining, 2)
	equal(t, lines.count("\n"), 0)
}

func TestAContextThatEndsIsNoOutage(t *testing.T) {
	node := unstarted(t).start("")
	client, lines := newClient(t, spillgate.Options{URLs: []string{node.holding("/v1/check")}}, node)

	decision, err := checkWithin(client, 10*time.Millisecond)

	equal(t, []bool{errors.Is(err, context.DeadlineExceeded), decision.Allowed}, []bool{true, false})
	equal(t, must(client.Charge(api("ann"))).Remaining, 2)
	equal(t, lines.count("\n"), 0)
}

func checkWithin(client *spillgate.Client, duration time.Duration) (spillgate.Decision, error) {
	ctx, cancel := context.WithTimeout(context.Background(), duration)
	defer cancel()
	return client.CheckContext(ctx, api("ann"))
}
