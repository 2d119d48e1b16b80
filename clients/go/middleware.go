package spillgate

import (
	"crypto/rand"
	"errors"
	"net/http"
	"time"
)

// Skip is the key of a request that the middleware lets pass uncounted. It is random, so that no visitor can send it.
var Skip = func() string {
	random := make([]byte, 16)
	if _, err := rand.Read(random); err != nil {
		panic(err)
	}
	return string(random)
}()

// Middleware returns a middleware that counts each request under a configured limit, by the key that keyOf returns.
func (c *Client) Middleware(limit string, keyOf func(*http.Request) string) func(http.Handler) http.Handler {
	return func(next http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if c.Admit(w, Request{Limit: limit, Key: keyOf(r)}) {
				next.ServeHTTP(w, r)
			}
		})
	}
}

// Admit makes a check, sets its headers, and reports whether the HTTP request may proceed. If not, it has responded:
// with status 429 after a denial, or with 500 after an error. Under a leaky bucket, it waits for the request's turn.
func (c *Client) Admit(w http.ResponseWriter, request Request) bool {
	if request.Key == Skip {
		return true
	}

	decision, err := c.Check(request)
	if err != nil {
		if !errors.Is(err, ErrUnavailable) {
			c.log.logger.Print(err)
		}
		http.Error(w, "Internal Server Error", http.StatusInternalServerError)
		return false
	}

	for name, values := range decision.Header {
		w.Header()[name] = values
	}
	if !decision.Allowed {
		http.Error(w, "Too Many Requests", http.StatusTooManyRequests)
		return false
	}

	time.Sleep(time.Duration(decision.DelayMs) * time.Millisecond)
	return true
}
