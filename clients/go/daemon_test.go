package spillgate_test

import (
	"bufio"
	"bytes"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	spillgate "github.com/spillgate/spillgate/clients/go"
)

const (
	token = "the-access-token-of-these-tests-0123456789"
	// patient is a timeout that no busy machine exceeds.
	patient = 20 * time.Second
	limits  = `
[[limit]]
name = "api"
rate = "3/365d"
plan = [{ name = "gold", rate = "30/365d" }]

[[limit]]
name = "paced"
rate = "5/s"
burst = 100
algorithm = "leaky-bucket"

[[limit]]
name = "hourly"
rate = "1/h"
burst = 2
algorithm = "leaky-bucket"
`
)

// daemon is the program in the environment variable SPILLGATE, as a single node.
type daemon struct {
	t       *testing.T
	address string
	url     string
	// more has further lines for the section [http].
	more    string
	command *exec.Cmd
}

// unstarted returns a daemon with a free port.
func unstarted(t *testing.T) *daemon {
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	defer listener.Close()
	address := listener.Addr().String()
	return &daemon{t: t, address: address, url: "http://" + address}
}

// start runs the daemon until the test ends. It requires the access token, unless that is empty.
func (d *daemon) start(token string) *daemon {
	config := "[http]\nlisten = '" + d.address + "'\n" + d.more
	if token != "" {
		config += "token_file = '" + writeFile(d.t, token) + "'\n"
	}

	d.command = exec.Command(os.Getenv("SPILLGATE"), "serve", "--memory-only", "--config", writeFile(d.t, config+limits))
	d.command.Env = []string{"SPILLGATE_LOG=error"}
	d.command.Stderr = os.Stderr
	if err := d.command.Start(); err != nil {
		d.t.Fatalf("the environment variable SPILLGATE must name the daemon: %v", err)
	}
	d.t.Cleanup(d.kill)

	until(d.t, "the daemon listens", func() bool {
		connection, err := net.Dial("tcp", d.address)
		return err == nil && connection.Close() == nil
	})
	return d
}

// startWithoutShare runs the daemon as a node that waits for a silent seed.
func (d *daemon) startWithoutShare() *daemon {
	seed := must(net.ListenPacket("udp", "127.0.0.1:0"))
	d.t.Cleanup(func() { seed.Close() })

	secret := writeFile(d.t, string(must(exec.Command(os.Getenv("SPILLGATE"), "secret").Output())))
	d.more = "[cluster]\nlisten = '127.0.0.1:0'\nsecret_file = '" + secret + "'\nseeds = ['" + seed.LocalAddr().String() + "']\n"
	return d.start("")
}

func (d *daemon) kill() {
	_ = d.command.Process.Kill()
	_ = d.command.Wait()
}

func (d *daemon) hang() {
	_ = d.command.Process.Signal(syscall.SIGSTOP)
	must(syscall.Wait4(d.command.Process.Pid, nil, syscall.WUNTRACED, nil))
}

func (d *daemon) resume() {
	_ = d.command.Process.Signal(syscall.SIGCONT)
}

func (d *daemon) drain(method string) {
	response := must(http.DefaultClient.Do(must(http.NewRequest(method, d.url+"/v1/drain", nil))))
	defer response.Body.Close()
	equal(d.t, response.StatusCode, http.StatusOK)
}

// used returns how many tokens a key has used at this node, under the limit `api`.
func (d *daemon) used(key string) int64 {
	client, _ := newClient(d.t, spillgate.Options{}, d)
	defer client.Close()

	decision := must(client.Check(spillgate.Request{Limit: "api", Key: key, Cost: spillgate.Tokens(0)}))
	equal(d.t, decision.Capacity, 3)
	return decision.Capacity - decision.Remaining
}

// serveRaw responds to each request with a fixed text, and closes the connection. It returns its URL.
func serveRaw(t *testing.T, response string) string {
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	t.Cleanup(func() { listener.Close() })
	go func() {
		for connection, err := listener.Accept(); err == nil; connection, err = listener.Accept() {
			if request, err := http.ReadRequest(bufio.NewReader(connection)); err == nil {
				_, _ = io.Copy(io.Discard, request.Body)
			}
			_, _ = connection.Write([]byte(response))
			connection.Close()
		}
	}()
	return "http://" + listener.Addr().String()
}

// holding returns the URL of a proxy to the daemon. It never responds at these paths, and ends with the test.
func (d *daemon) holding(paths ...string) string {
	routes := http.NewServeMux()
	routes.Handle("/", httputil.NewSingleHostReverseProxy(must(url.Parse(d.url))))
	for _, path := range paths {
		routes.HandleFunc(path, func(_ http.ResponseWriter, r *http.Request) {
			_, _ = io.Copy(io.Discard, r.Body)
			<-r.Context().Done()
		})
	}

	proxy := httptest.NewServer(routes)
	d.t.Cleanup(proxy.Close)
	return proxy.URL
}

type logged struct {
	mutex sync.Mutex
	text  bytes.Buffer
}

func (l *logged) Write(line []byte) (int, error) {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	return l.text.Write(line)
}

func (l *logged) count(text string) int {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	return strings.Count(l.text.String(), text)
}

func newClient(t *testing.T, options spillgate.Options, daemons ...*daemon) (*spillgate.Client, *logged) {
	t.Helper()
	for _, one := range daemons {
		options.URLs = append(options.URLs, one.url)
	}
	if options.Timeout == 0 {
		options.Timeout = patient
	}

	lines := &logged{}
	options.Logger = log.New(lines, "", 0)
	client := must(spillgate.New(options))
	t.Cleanup(func() {
		client.Close()
		if t.Failed() {
			t.Logf("the client's log: %q", lines.text.String())
		}
	})
	return client, lines
}

func api(key string) spillgate.Request {
	return spillgate.Request{Limit: "api", Key: key}
}

// allowed makes checks for a key, and returns how many are allowed.
func allowed(client *spillgate.Client, key string, checks int) int {
	count := 0
	for ; checks > 0; checks-- {
		if must(client.Check(api(key))).Allowed {
			count++
		}
	}
	return count
}

func writeFile(t *testing.T, text string) string {
	path := filepath.Join(t.TempDir(), "file.toml")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func until(t *testing.T, what string, holds func() bool) {
	t.Helper()
	for end := time.Now().Add(patient); !holds(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("not within %v: %s", patient, what)
		}
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func equal[T any](t *testing.T, got, want T) {
	t.Helper()
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func failsWith(t *testing.T, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Errorf("got the error %v, want one with %q", err, text)
	}
}
