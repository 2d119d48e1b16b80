package spillgate

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"time"
)

// firstResponse sends a request to the first node that takes it, and returns a response with status 200.
func firstResponse(ctx context.Context, nodes []*node, path string, body []byte) (response, error) {
	var rejection error
	var causes []string

	unasked := append([]*node(nil), nodes...)
	for len(unasked) > 0 && ctx.Err() == nil {
		index := preferred(ctx, unasked)
		next := unasked[index]
		unasked = append(unasked[:index], unasked[index+1:]...)

		got, failed := next.ask(ctx, path, body)
		if failed != nil {
			causes = append(causes, fmt.Sprintf("%s: %v", next.name, failed.cause))
			if failed.mayHaveCounted {
				break
			}
			continue
		}
		if got.status == http.StatusOK {
			return got, nil
		}

		detail, _ := got.problem()
		rejection = &RejectedError{Address: next.name, Status: got.status, Detail: detail}
		if got.status != http.StatusUnauthorized || next == nodes[0] {
			break
		}
		next.reportRejection(rejection)
	}

	// A wrong access token is no outage, because it must not switch the limits off.
	if rejection != nil {
		return response{}, rejection
	}
	if ctx.Err() != nil {
		return response{}, ctx.Err()
	}
	return response{}, fmt.Errorf("%w: %s", ErrUnavailable, strings.Join(causes, "; "))
}

// preferred returns the index of the first node in the best state.
//
// Nodes that are down come last. Asking them costs no time, and finds a restarted node before its probe does.
func preferred(ctx context.Context, nodes []*node) int {
	bestIndex, best := 0, silent
	for index := 0; index < len(nodes) && best != up; index++ {
		if best == suspected {
			// The suspicion may be false. So calls only move to a node that is known to respond.
			nodes[index].suspect(ctx, time.Now().Add(-probeInterval))
		}
		if state := nodes[index].probedState(ctx); state < best {
			bestIndex, best = index, state
		}
	}
	return bestIndex
}
