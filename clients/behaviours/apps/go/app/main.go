// An application with the module for Go. packages.py says what it does.
package main

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log"
	"net/http"
	"os"
	"time"

	spillgate "github.com/spillgate/spillgate/clients/go"
)

func options() (options spillgate.Options) {
	options.Timeout, _ = time.ParseDuration(os.Getenv("SPILLGATE_TIMEOUT") + "ms")
	if os.Getenv("SPILLGATE_UNAVAILABLE") == "deny" {
		options.Unavailable = spillgate.Deny
	}
	if authority, err := os.ReadFile("ca.pem"); err == nil {
		options.TLS = &tls.Config{RootCAs: x509.NewCertPool()}
		options.TLS.RootCAs.AppendCertsFromPEM(authority)
	}
	return options
}

func keyOf(r *http.Request) string {
	if r.URL.Path == "/health" {
		return spillgate.Skip
	}
	return r.FormValue("key")
}

func hello(w http.ResponseWriter, r *http.Request) {
	switch r.URL.Path {
	case "/refused":
		w.Header().Set("RateLimit", `"login";a=0`)
		w.WriteHeader(http.StatusTooManyRequests)
	case "/login":
		w.WriteHeader(http.StatusUnauthorized)
	}
	fmt.Fprintln(w, "Hello")
}

func main() {
	client, err := spillgate.New(options())
	if err != nil {
		log.Fatal(err)
	}

	limited := client.Middleware("api", keyOf)(http.HandlerFunc(hello))
	http.Handle("/", limited)
	http.Handle("/stacked", client.Middleware("daily", func(*http.Request) string { return "all" })(limited))
	log.Fatal(http.ListenAndServe("127.0.0.1:"+os.Args[1], nil))
}
