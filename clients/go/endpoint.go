package spillgate

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptrace"
	"sync/atomic"
	"time"
)

// endpoint sends HTTP requests to one address.
type endpoint struct {
	// name is the address for messages. It has no access token.
	name      string
	base      string
	token     string
	transport *http.Transport
	// hasClosed is set whenever a connection ends.
	hasClosed *atomic.Bool
}

type response struct {
	from   string
	status int
	header http.Header
	body   []byte
	closes bool
}

// failure is a request without a response, or with a status of 500 or more.
type failure struct {
	cause error
	// mayHaveCounted is false if the request can go to another node.
	mayHaveCounted bool
	timedOut       bool
}

func (e endpoint) send(ctx context.Context, method, path string, body []byte, timeout time.Duration) (response, *failure) {
	var wasConnected atomic.Bool
	trace := &httptrace.ClientTrace{
		// The transport only asks for a second connection if it has written nothing to the first.
		GetConn: func(string) { wasConnected.Store(false) },
		GotConn: func(httptrace.GotConnInfo) { wasConnected.Store(true) },
	}
	ctx, cancel := withTimeout(httptrace.WithClientTrace(ctx, trace), timeout)
	defer cancel()

	got, err := e.exchange(ctx, method, path, body)
	if err != nil && ctx.Err() != nil {
		return got, &failure{fmt.Errorf("no response within %v", timeout), wasConnected.Load(), true}
	}
	if err != nil {
		return got, &failure{cause: err, mayHaveCounted: wasConnected.Load()}
	}

	if got.status >= http.StatusInternalServerError {
		detail, taken := got.problem()
		return got, &failure{cause: fmt.Errorf("status %d: %s", got.status, detail), mayHaveCounted: taken}
	}
	return got, nil
}

func (e endpoint) exchange(ctx context.Context, method, path string, body []byte) (response, error) {
	request, err := http.NewRequestWithContext(ctx, method, e.base+path, bytes.NewReader(body))
	if err != nil {
		return response{}, err
	}
	request.Header.Set("Content-Type", "application/json")
	if e.token != "" {
		request.Header.Set("Authorization", "Bearer "+e.token)
	}

	got, err := e.transport.RoundTrip(request)
	if err != nil {
		return response{}, err
	}
	defer got.Body.Close()

	// The transport may close the connection only after the next call has begun.
	if got.Close {
		e.hasClosed.Store(true)
	}

	content, err := io.ReadAll(got.Body)
	return response{from: e.name, status: got.StatusCode, header: got.Header, body: content, closes: got.Close}, err
}

// problem describes a response with an error, and says whether the request may have taken tokens.
func (r response) problem() (detail string, taken bool) {
	problem := struct {
		Detail string
		Taken  bool
	}{Taken: true}
	if json.Unmarshal(r.body, &problem) != nil || problem.Detail == "" {
		return fmt.Sprintf("%.200q", r.body), true
	}
	return problem.Detail, problem.Taken
}
