package spillgate

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"time"
)

// firstResponse sends a request to the first node that takes it, and returns a response with status 200.
// If the request would pass without one, a provisional decision is the last resort.
func firstResponse(ctx context.Context, nodes []*node, path string, body []byte, wouldPass bool) (response, error) {
	var rejection error
	var causes []string
	var withoutShare []*node

	unasked := append([]*node(nil), nodes...)
	for len(unasked) > 0 && ctx.Err() == nil {
		index := preferred(ctx, unasked)
		next := unasked[index]
		unasked = append(unasked[:index], unasked[index+1:]...)

		got, failed := next.ask(ctx, path, body)
		if failed != nil {
			causes = append(causes, fmt.Sprintf("%s: %v", next.name, failed.cause))
			if failed.mayHaveCounted {
				withoutShare = nil
				break
			}
			if wouldPass && got.status == http.StatusServiceUnavailable {
				withoutShare = append(withoutShare, next)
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
	if got, isDecided := provisionalResponse(ctx, withoutShare, path, body); isDecided {
		return got, nil
	}
	if ctx.Err() != nil {
		return response{}, ctx.Err()
	}
	return response{}, fmt.Errorf("%w: %s", ErrUnavailable, strings.Join(causes, "; "))
}

// provisionalResponse repeats a check at nodes that have not taken it. Any response but a decision leaves it an outage.
func provisionalResponse(ctx context.Context, nodes []*node, path string, body []byte) (response, bool) {
	for _, next := range nodes {
		got, failed := next.ask(ctx, path+"?gateway", body)
		if failed == nil && got.status == http.StatusOK {
			return got, true
		}
		if failed != nil && failed.mayHaveCounted {
			break
		}
	}
	return response{}, false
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
		if index+1 < len(nodes) && nodes[index].hasClosed.Swap(false) {
			// The node may be drained, or between two processes. A new connection would then wait.
			nodes[index].suspectIfUp(ctx)
		}
		if state := nodes[index].probedState(ctx); state < best {
			bestIndex, best = index, state
		}
	}
	return bestIndex
}
