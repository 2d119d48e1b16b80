// An application with the lines of docs/integrations/go.md for chi, echo and gin. Each router has a path of its name.
package main

import (
	"fmt"
	"log"
	"net/http"
	"os"

	"github.com/gin-gonic/gin"
	"github.com/go-chi/chi"
	"github.com/labstack/echo"
	spillgate "github.com/spillgate/spillgate/clients/go"
)

func clientAddress(r *http.Request) string {
	return spillgate.AddressKey(r.RemoteAddr)
}

func hello(w http.ResponseWriter, _ *http.Request) {
	fmt.Fprintln(w, "Hello")
}

func withChi(client *spillgate.Client) http.Handler {
	router := chi.NewRouter()
	router.Use(client.Middleware("api", clientAddress))
	router.Get("/chi", hello)
	return router
}

func withEcho(client *spillgate.Client) http.Handler {
	router := echo.New()
	router.Use(echo.WrapMiddleware(client.Middleware("api", clientAddress)))
	router.GET("/echo", echo.WrapHandler(http.HandlerFunc(hello)))
	return router
}

func withGin(client *spillgate.Client) http.Handler {
	router := gin.New()
	router.Use(func(c *gin.Context) {
		if !client.AdmitWith(c.Writer, c.Request, spillgate.Request{Limit: "api", Key: clientAddress(c.Request)}, nil) {
			c.Abort()
		}
	})
	router.GET("/gin", gin.WrapF(hello))
	return router
}

func main() {
	client, err := spillgate.New(spillgate.Options{})
	if err != nil {
		log.Fatal(err)
	}

	http.HandleFunc("/", hello)
	http.Handle("/chi", withChi(client))
	http.Handle("/echo", withEcho(client))
	http.Handle("/gin", withGin(client))
	log.Fatal(http.ListenAndServe("127.0.0.1:"+os.Args[1], nil))
}
