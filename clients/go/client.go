// Package spillgate is a client and a net/http middleware for the rate limiter spillgate.
//
// The calls take no context. If a visitor could cancel a check by hanging up, the request would pass uncounted.
// Options.Timeout bounds each call instead.
package spillgate

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
)

// ErrUnavailable is wrapped by the error of a call that no node has decided. Any other error means that a node has
// rejected the call, for example because the limit is unknown or the access token is wrong.
var ErrUnavailable = errors.New("spillgate is unavailable")

// Client asks the nodes of spillgate. It is safe for concurrent use. Share one, so that it can reuse its connections.
type Client struct {
	nodes       []*node
	prefix      string
	unavailable Policy
	log         *outageLog
}

// New checks the options and returns a client. It does not connect yet.
func New(options Options) (*Client, error) {
	options, err := options.complete()
	if err != nil {
		return nil, err
	}

	log := &outageLog{logger: options.Logger, policy: options.Unavailable}
	nodes, err := newNodes(options, log)
	if err != nil {
		return nil, err
	}

	return &Client{nodes: nodes, prefix: validPrefix(options.Prefix), unavailable: options.Unavailable, log: log}, nil
}

// Check takes the request's cost from its key, if the key has enough tokens.
// If no node decides, Options.Unavailable does.
func (c *Client) Check(request Request) (Decision, error) {
	var decision Decision
	header, err := c.call("/v1/check", request.body(c.prefix), &decision)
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
	checks := make([]requestBody, len(requests))
	for index, request := range requests {
		checks[index] = request.body(c.prefix)
	}

	var decisions Decisions
	_, err := c.call("/v1/checks", map[string]any{"mode": mode, "checks": checks}, &decisions)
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
	var decision Decision
	request.Priority = ""
	_, err := c.call("/v1/charge", request.body(c.prefix), &decision)
	return decision, err
}

// Refund gives the request's cost back to its key.
func (c *Client) Refund(request Request) (Refunded, error) {
	var refunded Refunded
	request.Priority = ""
	_, err := c.call("/v1/refund", request.body(c.prefix), &refunded)
	return refunded, err
}

// Reset gives the request's key all its tokens back, and lifts its ban.
func (c *Client) Reset(request Request) (Refunded, error) {
	var refunded Refunded
	request = Request{Limit: request.Limit, Definition: request.Definition, Key: request.Key}
	_, err := c.call("/v1/reset", request.body(c.prefix), &refunded)
	return refunded, err
}

// policyDecides reports whether Options.Unavailable replaces this error of a check. It counts each undecided check.
func (c *Client) policyDecides(err error) bool {
	if !errors.Is(err, ErrUnavailable) {
		return false
	}

	c.log.undecided()
	return c.unavailable != Fail
}

// call sends a request to a node, and reads the response into result.
func (c *Client) call(path string, request, result any) (http.Header, error) {
	body, err := json.Marshal(request)
	if err != nil {
		return nil, err
	}

	response, err := firstResponse(c.nodes, path, body)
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
