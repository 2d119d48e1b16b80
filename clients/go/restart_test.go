package spillgate_test

import (
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"

	spillgate "github.com/spillgate/spillgate/clients/go"
)

func TestANodeWithoutAShareDecidesTheChecksThatWouldPass(t *testing.T) {
	client, _ := newClient(t, spillgate.Options{}, unstarted(t).startWithoutShare(), unstarted(t))

	// A node without stored records gives each key the largest plan.
	equal(t, allowed(client, "ann", 35), 30)
	equal(t, must(client.Checks(spillgate.All, api("ann"))).Allowed, false)
	equal(t, must(client.Check(spillgate.Request{Limit: "unknown", Key: "ann"})).Reason, "unavailable")

	_, err := client.Charge(api("bob"))
	equal(t, errors.Is(err, spillgate.ErrUnavailable), true)
}

func TestAProvisionalDecisionIsTheLastResort(t *testing.T) {
	first, second := unstarted(t).startWithoutShare(), unstarted(t).start("")
	client, _ := newClient(t, spillgate.Options{}, first, second)
	allowed(client, "ann", 2)
	equal(t, second.used("ann"), 2)

	denying, _ := newClient(t, spillgate.Options{Unavailable: spillgate.Deny}, first)
	equal(t, allowed(denying, "ann", 1), 0)
}

func TestOnlyAnUntakenCheckIsRepeatedAndARejectionThenIsAnOutage(t *testing.T) {
	for problem, want := range map[string]int32{`{"detail":"no share","taken":false}`: 1, `{"detail":"busy"}`: 0} {
		var repeats atomic.Int32
		node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.RawQuery == "gateway" {
				repeats.Add(1)
				http.NotFound(w, r)
				return
			}
			http.Error(w, problem, http.StatusServiceUnavailable)
		}))
		t.Cleanup(node.Close)
		client, _ := newClient(t, spillgate.Options{URLs: []string{node.URL}})

		equal(t, must(client.Check(api("ann"))).Reason, "unavailable")
		equal(t, repeats.Load(), want)
	}
}

func TestAClientLeavesADrainedNodeOnlyForAnother(t *testing.T) {
	first, second := unstarted(t).start(""), unstarted(t).start("")
	client, lines := newClient(t, spillgate.Options{}, first, second)
	alone, _ := newClient(t, spillgate.Options{}, first, unstarted(t))

	first.drain(http.MethodPost)
	equal(t, allowed(alone, "eve", 5), 3)
	until(t, "the client leaves", func() bool {
		equal(t, must(client.Check(api("ann"))).Capacity, 3)
		return lines.count("is unavailable at "+first.url) == 1
	})
	allowed(client, "bob", 1)
	equal(t, second.used("bob"), 1)

	first.drain(http.MethodDelete)
	awaitReturn(t, client, lines, first)
}

func TestACallDoesNotWaitForANodeThatHasClosedItsConnection(t *testing.T) {
	first, second := unstarted(t).start(""), unstarted(t).start("")
	client, _ := newClient(t, spillgate.Options{}, first, second)
	allowed(client, "ann", 1)

	// as between two processes, the port takes connections, and nobody reads them
	first.kill()
	waiting := must(net.Listen("tcp", first.address))
	until(t, "the client has seen the end of its connection", client.HasClosedFirstNode)
	allowed(client, "bob", 1)
	equal(t, second.used("bob"), 1)

	waiting.Close()
	first.start("")
	until(t, "the client returns", func() bool {
		allowed(client, "eve", 1)
		return first.used("eve") > 0
	})
}
