package spillgate_test

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	spillgate "github.com/spillgate/spillgate/clients/go"
)

func awaitReturn(t *testing.T, client *spillgate.Client, lines *logged, node *daemon) {
	t.Helper()
	until(t, "the client returns", func() bool {
		allowed(client, "probe", 1)
		return lines.count("is back at "+node.url) == 1
	})
}

func TestTheLogHasEachNodeThatIsLeftAndEachReturn(t *testing.T) {
	first := unstarted(t)
	second := unstarted(t)
	client, lines := newClient(t, spillgate.Options{}, first, second, unstarted(t).start(""))

	equal(t, allowed(client, "ann", 20), 3)
	awaitReturn(t, client, lines, first.start(""))
	allowed(client, "bob", 1)

	equal(t, first.used("bob"), 1)
	equal(t, []int{lines.count(first.url + ": dial"), lines.count(second.url + ": dial")}, []int{1, 1})
	equal(t, lines.count("\n"), 3)
}

func TestADrainingNodeCostsNoRequest(t *testing.T) {
	first := unstarted(t).start("")
	client, lines := newClient(t, spillgate.Options{}, first, unstarted(t).start(""))

	first.drain(http.MethodPost)
	equal(t, allowed(client, "ann", 20), 3)

	first.drain(http.MethodDelete)
	awaitReturn(t, client, lines, first)
}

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

func TestOneSlowCheckDoesNotSwitchOtherKeysOff(t *testing.T) {
	node := unstarted(t).start("")
	proxy := httputil.NewSingleHostReverseProxy(must(url.Parse(node.url)))
	released := make(chan struct{})
	slowBatches := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/v1/checks" {
			<-released
			return
		}
		proxy.ServeHTTP(w, r)
	}))
	defer slowBatches.Close()
	defer close(released)

	// On a busy machine, /readyz can miss its short timeout.
	until(t, "a client stays with the node", func() bool {
		client, lines := newClient(t, spillgate.Options{URLs: []string{slowBatches.URL}, Timeout: time.Second / 4})
		equal(t, must(client.Checks(spillgate.All, api("slow"))).Results[0].Reason, "unavailable")
		return allowed(client, "ann", 4) <= 3 && lines.count("is unavailable at") == 0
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

func TestARequestThatMayHaveCountedIsNotSentAgain(t *testing.T) {
	second := unstarted(t).start("")
	for _, response := range []string{"", "HTTP/1.1 503 Busy\r\nConnection: close\r\n\r\n{\"detail\":\"busy\"}"} {
		client, _ := newClient(t, spillgate.Options{URLs: []string{serveRaw(t, response)}}, second)

		_, err := client.Charge(api("ann"))

		equal(t, errors.Is(err, spillgate.ErrUnavailable), true)
		equal(t, second.used("ann"), 0)
	}
}

func TestTheOnlyNodeCountsAgainAsSoonAsItIsBack(t *testing.T) {
	node := unstarted(t)
	client, _ := newClient(t, spillgate.Options{}, node)
	equal(t, allowed(client, "ann", 5), 5)

	node.start("")

	equal(t, allowed(client, "ann", 5), 3)
}

func TestThePolicyDecidesChecksDuringAnOutage(t *testing.T) {
	statuses := map[spillgate.Policy]int{spillgate.Allow: 200, spillgate.Deny: 429, spillgate.Fail: 500}
	for policy, status := range statuses {
		client, _ := newClient(t, spillgate.Options{Unavailable: policy}, unstarted(t))

		response := httptest.NewRecorder()
		equal(t, client.Admit(response, api("ann")), policy == spillgate.Allow)
		equal(t, response.Code, status)

		decisions, err := client.Checks(spillgate.All, api("ann"))
		equal(t, decisions.Allowed, policy == spillgate.Allow)
		equal(t, errors.Is(err, spillgate.ErrUnavailable), policy == spillgate.Fail)

		_, err = client.Reset(api("ann"))
		equal(t, errors.Is(err, spillgate.ErrUnavailable), true)
	}
}

func TestTheLogCountsTheRequestsThatPassUncounted(t *testing.T) {
	node := unstarted(t)
	client, lines := newClient(t, spillgate.Options{}, node)

	allowed(client, "ann", 50)
	equal(t, lines.count("\n"), 2)
	awaitReturn(t, client, lines, node.start(""))

	summary := "requests that passed uncounted, because spillgate did not decide them: "
	equal(t, []int{lines.count(summary + "1\n"), lines.count(summary + "49\n")}, []int{1, 1})
}

func TestALaterNodeThatRejectsTheTokenIsSkipped(t *testing.T) {
	stale := unstarted(t).start("not-" + token)
	last := unstarted(t).start(token)
	client, lines := newClient(t, spillgate.Options{Token: token}, unstarted(t), stale, last)

	equal(t, allowed(client, "ann", 20), 3)
	equal(t, lines.count("rejected the request at "+stale.url), 1)

	last.kill()
	for try := 0; try < 3; try++ {
		_, err := client.Check(api("ann"))
		failsWith(t, err, stale.url+": status 401")
	}
}

func TestAFirstNodeThatRejectsTheTokenFailsTheCall(t *testing.T) {
	stale := unstarted(t).start("not-" + token)
	client, _ := newClient(t, spillgate.Options{Token: token}, stale, unstarted(t).start(token))

	_, err := client.Check(api("ann"))

	failsWith(t, err, "status 401")
}

func TestAVisitorWhoHangsUpIsCounted(t *testing.T) {
	node := unstarted(t).start("")
	client, _ := newClient(t, spillgate.Options{}, node)
	handler := client.Middleware("api", func(*http.Request) string { return "ann" })(http.NotFoundHandler())
	gone, hangUp := context.WithCancel(context.Background())
	hangUp()

	handler.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest("GET", "/", nil).WithContext(gone))

	equal(t, node.used("ann"), 1)
}
