// Joins the example on the page for Go, which then takes a client's address from the test as from a proxy.
package main

import (
	"net"
	"net/http"
)

func serveBehindProxy(address string, next http.Handler) error {
	return http.ListenAndServe(address, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if client := r.Header.Get("X-Forwarded-For"); client != "" {
			r.RemoteAddr = net.JoinHostPort(client, "4711")
		}
		next.ServeHTTP(w, r)
	}))
}
