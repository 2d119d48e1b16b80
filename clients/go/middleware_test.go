package spillgate_test

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	spillgate "github.com/spillgate/spillgate/clients/go"
)

func ann(*http.Request) string {
	return "ann"
}

func TestTheMiddlewareWaitsForItsTurnUnderALeakyBucket(t *testing.T) {
	client, _ := newClient(t, spillgate.Options{}, unstarted(t).start(""))
	begun := time.Now()

	for turn := 0; turn < 3; turn++ {
		equal(t, client.Admit(httptest.NewRecorder(), spillgate.Request{Limit: "paced", Key: "ann"}), true)
	}

	equal(t, time.Since(begun) >= 390*time.Millisecond, true)
}

func TestAVisitorWhoHangsUpIsCounted(t *testing.T) {
	node := unstarted(t).start("")
	client, _ := newClient(t, spillgate.Options{}, node)
	handler := client.Middleware("api", ann)(http.NotFoundHandler())
	gone, hangUp := context.WithCancel(context.Background())
	hangUp()

	handler.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest("GET", "/", nil).WithContext(gone))

	equal(t, node.used("ann"), 1)
}

func TestNoHandlerRunsForAVisitorWhoLeavesDuringADelay(t *testing.T) {
	client, _ := newClient(t, spillgate.Options{}, unstarted(t).start(""))
	handler := client.Middleware("hourly", ann)(http.NotFoundHandler())
	must(client.Check(spillgate.Request{Limit: "hourly", Key: "ann"}))
	leaving, cancel := context.WithTimeout(context.Background(), 200*time.Millisecond)
	defer cancel()

	response := httptest.NewRecorder()
	handler.ServeHTTP(response, httptest.NewRequest("GET", "/", nil).WithContext(leaving))

	equal(t, []any{response.Code, response.Body.String()}, []any{503, "Service Unavailable\n"})
}

func TestTheApplicationCanWriteADenial(t *testing.T) {
	client, _ := newClient(t, spillgate.Options{}, unstarted(t).start(""))
	deny := func(w http.ResponseWriter, r *http.Request, decision spillgate.Decision) {
		w.WriteHeader(http.StatusForbidden)
		fmt.Fprint(w, r.URL.Path, " ", decision.Reason)
	}
	handler := client.MiddlewareWith("api", ann, deny)(http.NotFoundHandler())

	var statuses []int
	var last *httptest.ResponseRecorder
	for turn := 0; turn < 4; turn++ {
		last = httptest.NewRecorder()
		handler.ServeHTTP(last, httptest.NewRequest("GET", "/shop", nil))
		statuses = append(statuses, last.Code)
	}

	equal(t, statuses, []int{404, 404, 404, 403})
	equal(t, last.Body.String(), "/shop over_limit")
	equal(t, last.Result().Header.Get("Retry-After") != "", true)
}
