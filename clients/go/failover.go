package spillgate

import (
	"errors"
	"fmt"
	"net/http"
)

// firstResponse sends a request to the first node that takes it, and returns a response with status 200.
//
// Nodes that are down come last. Asking them costs no time, and finds a restarted node before its probe does.
func firstResponse(nodes []*node, path string, body []byte) (response, error) {
	var rejection error
	cause := errors.New("no node responds")

	queue := append([]*node(nil), nodes...)
	for index := 0; index < len(queue); index++ {
		next := queue[index]
		state := next.probedState()
		if state == down && index < len(nodes) {
			queue = append(queue, next)
			continue
		}
		if state == silent {
			continue
		}

		got, failed := next.send(http.MethodPost, path, body, next.timeout)
		if failed != nil {
			next.leave(failed)
			cause = failed.cause
			if failed.mayHaveCounted {
				break
			}
			continue
		}
		if got.status == http.StatusOK {
			return got, nil
		}

		detail, _ := got.problem()
		rejection = fmt.Errorf("spillgate rejected the request at %s: %w", next.name, detail)
		if got.status != http.StatusUnauthorized || next == nodes[0] {
			break
		}
		next.reportRejection(rejection)
	}

	// A wrong access token is no outage, because it must not switch the limits off.
	if rejection != nil {
		return response{}, rejection
	}
	return response{}, fmt.Errorf("%w: %v", ErrUnavailable, cause)
}
