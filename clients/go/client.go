// Package spillgate is a client and a net/http middleware for the rate limiter spillgate.
//
// Options.Timeout bounds each call. A call whose context ends first returns the context's error. That is no outage,
// so Options.Unavailable does not apply, and a visitor can't pass uncounted by hanging up.
package spillgate

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync"
)

// A node may hang up on a request with more bytes, which would look like an outage.
const largestRequest = 1 << 20

// Client asks the nodes of spillgate. It is safe for concurrent use. Share one, so that it can reuse its connections.
type Client struct {
	nodes       []*node
	prefix      string
	unavailable Policy
	log         *outageLog

	// life ends with Close, and so do the probes.
	life context.Context
	end  context.CancelFunc
	// Each call holds a read lock, so that Close can wait for them.
	calls *sync.RWMutex
}

// New checks the options and returns a client. It does not connect yet.
func New(options Options) (*Client, error) {
	options, err := options.complete()
	if err != nil {
		return nil, err
	}

	log := &outageLog{logger: options.Logger, policy: options.Unavailable, interval: logInterval}
	client := &Client{prefix: validPrefix(options.Prefix), unavailable: options.Unavailable, log: log, calls: &sync.RWMutex{}}
	client.life, client.end = context.WithCancel(context.Background())
	client.nodes, err = newNodes(client.life, options, log)
	if err != nil {
		return nil, err
	}
	return client, nil
}

// Close waits for the calls under way, closes the connections, and logs the undecided checks that are not logged yet.
// Later calls fail with ErrClosed. The result is always nil.
func (c *Client) Close() error {
	c.end()
	c.calls.Lock()
	defer c.calls.Unlock()

	for _, one := range c.nodes {
		one.transport.CloseIdleConnections()
	}
	c.log.close()
	return nil
}

// Check takes the request's cost from its key, if the key has enough tokens.
// If no node decides, Options.Unavailable does.
func (c *Client) Check(request Request) (Decision, error) {
	return c.CheckContext(context.Background(), request)
}

// CheckContext is Check with a context.
func (c *Client) CheckContext(ctx context.Context, request Request) (Decision, error) {
	var decision Decision
	header, err := c.call(ctx, "/v1/check", request.body(c.prefix), &decision)
	if c.policyDecides(err) {
		return c.unavailable.decision(), nil
	}

	decision.Header = http.Header{}
	for _, name := range []string{"RateLimit", "RateLimit-Policy", "Retry-After"} {
		if value := header.Get(name); value != "" {
			decision.Header.Set(name, value)
		}
	}
	return decision, err
}

// Checks decides several checks in one call. If no node decides, Options.Unavailable does.
func (c *Client) Checks(mode Mode, requests ...Request) (Decisions, error) {
	return c.ChecksContext(context.Background(), mode, requests...)
}

// ChecksContext is Checks with a context.
func (c *Client) ChecksContext(ctx context.Context, mode Mode, requests ...Request) (Decisions, error) {
	checks := make([]requestBody, len(requests))
	for index, request := range requests {
		checks[index] = request.body(c.prefix)
	}

	var decisions Decisions
	_, err := c.call(ctx, "/v1/checks", map[string]any{"mode": mode, "checks": checks}, &decisions)
	if !c.policyDecides(err) {
		return decisions, err
	}

	decisions.Allowed = c.unavailable == Allow
	for range requests {
		decisions.Results = append(decisions.Results, c.unavailable.decision())
	}
	return decisions, nil
}

// Charge takes the request's cost from its key, even if that overdraws the key.
func (c *Client) Charge(request Request) (Decision, error) {
	return c.ChargeContext(context.Background(), request)
}

// ChargeContext is Charge with a context.
func (c *Client) ChargeContext(ctx context.Context, request Request) (Decision, error) {
	var decision Decision
	request.Priority = ""
	_, err := c.call(ctx, "/v1/charge", request.body(c.prefix), &decision)
	return decision, err
}

// Refund gives the request's cost back to its key.
func (c *Client) Refund(request Request) (Refunded, error) {
	return c.RefundContext(context.Background(), request)
}

// RefundContext is Refund with a context.
func (c *Client) RefundContext(ctx context.Context, request Request) (Refunded, error) {
	var refunded Refunded
	request.Priority = ""
	_, err := c.call(ctx, "/v1/refund", request.body(c.prefix), &refunded)
	return refunded, err
}

// Reset gives the request's key all its tokens back, and lifts its ban.
func (c *Client) Reset(request Request) (Refunded, error) {
	return c.ResetContext(context.Background(), request)
}

// ResetContext is Reset with a context.
func (c *Client) ResetContext(ctx context.Context, request Request) (Refunded, error) {
	var refunded Refunded
	request = Request{Limit: request.Limit, Definition: request.Definition, Key: request.Key}
	_, err := c.call(ctx, "/v1/reset", request.body(c.prefix), &refunded)
	return refunded, err
}

// policyDecides reports whether Options.Unavailable replaces this error of a check.
func (c *Client) policyDecides(err error) bool {
	return errors.Is(err, ErrUnavailable) && c.unavailable != Fail
}

// call sends a request to a node, and reads the response into result.
func (c *Client) call(ctx context.Context, path string, request, result any) (http.Header, error) {
	c.calls.RLock()
	defer c.calls.RUnlock()
	if c.life.Err() != nil {
		return nil, ErrClosed
	}

	body, err := json.Marshal(request)
	if err != nil {
		return nil, err
	}
	if len(body) > largestRequest {
		return nil, fmt.Errorf("spillgate: the request has %d bytes, but a node takes at most 1 MiB", len(body))
	}

	isCheck := strings.HasPrefix(path, "/v1/check")
	response, err := firstResponse(ctx, c.nodes, path, body, isCheck && c.unavailable == Allow)
	if errors.Is(err, ErrUnavailable) && isCheck {
		c.log.undecided(strings.TrimPrefix(err.Error(), ErrUnavailable.Error()+": "))
	}
	if err != nil {
		return nil, err
	}

	// A wrong address can lead to another server. Its 200 must not be read as a decision.
	var members struct{ Allowed, Refunded any }
	if json.Unmarshal(response.body, &members) != nil || members.Allowed == nil && members.Refunded == nil {
		return nil, fmt.Errorf("the response of %s is not spillgate's: %.200q", response.from, response.body)
	}
	return response.header, json.Unmarshal(response.body, result)
}
