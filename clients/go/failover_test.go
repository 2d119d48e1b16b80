package spillgate_test

import (
	"errors"
	"net/http/httptest"
	"testing"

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
