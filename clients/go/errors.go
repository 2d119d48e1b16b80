package spillgate

import (
	"errors"
	"fmt"
)

var (
	// ErrUnavailable is wrapped by the error of a call that no node has decided.
	ErrUnavailable = errors.New("spillgate is unavailable")
	// ErrClosed is the error of a call after Close. It is no outage, so Options.Unavailable does not apply.
	ErrClosed = errors.New("spillgate: the client is closed")
)

// RejectedError says that a node has rejected a call, for example because the limit is unknown or the token is wrong.
type RejectedError struct {
	Address string
	// Status is the HTTP status of the node's response.
	Status int
	Detail string
}

func (e *RejectedError) Error() string {
	return fmt.Sprintf("spillgate rejected the request at %s: status %d: %s", e.Address, e.Status, e.Detail)
}
