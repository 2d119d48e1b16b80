package spillgate_test

import (
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strconv"
	"testing"
	"time"

	spillgate "github.com/spillgate/spillgate/clients/go"
)

const summary = "requests that passed uncounted, because spillgate did not decide them: "

func TestTheLogCountsTheRequestsThatPassUncounted(t *testing.T) {
	node := unstarted(t)
	client, lines := newClient(t, spillgate.Options{}, node)

	allowed(client, "ann", 50)
	equal(t, lines.count("\n"), 2)
	awaitReturn(t, client, lines, node.start(""))

	equal(t, []int{lines.count(summary + "1 (" + node.url), lines.count(summary + "49 (" + node.url)}, []int{1, 1})
}

func TestTheCountComesOutWithoutAFurtherRequest(t *testing.T) {
	client, lines := newClient(t, spillgate.Options{}, unstarted(t))
	client.SetLogInterval(time.Second / 4)

	for round := 1; round <= 3; round++ {
		allowed(client, "ann", 45)
		until(t, "the log has all requests", func() bool { return lines.uncounted() == 45*round })
	}
}

func TestCloseLogsTheRestOfTheCount(t *testing.T) {
	client, lines := newClient(t, spillgate.Options{}, unstarted(t))
	allowed(client, "ann", 45)

	client.Close()

	equal(t, lines.uncounted(), 45)
}

func TestEachCountNamesTheCauseAtEachNode(t *testing.T) {
	untrusted := httptest.NewUnstartedServer(http.NotFoundHandler())
	untrusted.Config.ErrorLog = log.New(io.Discard, "", 0)
	untrusted.StartTLS()
	defer untrusted.Close()
	hanging := unstarted(t).start("")
	hanging.hang()
	client, lines := newClient(t, spillgate.Options{URLs: []string{untrusted.URL}, Timeout: 3 * time.Second}, hanging)

	allowed(client, "ann", 3)
	client.Close()

	// One line says that the node is left, and two have counts.
	equal(t, []int{lines.count("x509: "), lines.count(hanging.url + ": no response within 3s")}, []int{3, 3})
}

// uncounted returns the sum of the counts in the log.
func (l *logged) uncounted() int {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	sum := 0
	for _, match := range regexp.MustCompile(summary+`(\d+)`).FindAllStringSubmatch(l.text.String(), -1) {
		sum += must(strconv.Atoi(match[1]))
	}
	return sum
}
