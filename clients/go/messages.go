package spillgate

import "net/http"

// Request names a key under a limit.
type Request struct {
	// Limit is the limit's name.
	Limit string
	// Definition is nil for a limit in the node's configuration.
	Definition *Definition
	// Key says who is counted. It may be any text, also an empty one.
	Key string
	// Cost is 1 if it is nil. A check with Tokens(0) only reports what is left.
	Cost *int64
	// Plan is one of the limit's plans.
	Plan string
	// Priority is one of the priorities in the limit's reserve. It only affects checks.
	Priority string
}

// Tokens returns a value for Request.Cost.
func Tokens(count int64) *int64 {
	return &count
}

// Definition is a limit that the node's configuration need not have. Only Rate is required, like "10/s".
// The fields mean the same as in that configuration.
type Definition struct {
	Rate         string  `json:"rate"`
	Burst        int64   `json:"burst,omitempty"`
	Algorithm    string  `json:"algorithm,omitempty"`
	Accuracy     string  `json:"accuracy,omitempty"`
	MaxOvershoot float64 `json:"max_overshoot,omitempty"`
	Timezone     string  `json:"timezone,omitempty"`
	Starts       string  `json:"starts,omitempty"`
	Ban          *Ban    `json:"ban,omitempty"`
}

// Ban bans a key after a number of denials, for a time like "15m".
type Ban struct {
	After int64  `json:"after"`
	For   string `json:"for"`
}

// Mode says how the checks of one call depend on each other.
type Mode string

const (
	// Each decides every check by itself.
	Each Mode = "each"
	// All allows either all checks or none.
	All Mode = "all"
)

// Decision is the result of a check or a charge. The manual's page on the HTTP API explains its fields.
type Decision struct {
	Allowed   bool  `json:"allowed"`
	Capacity  int64 `json:"capacity"`
	Remaining int64 `json:"remaining"`
	// RetryAfterMs is nil if the request can never be allowed, or if no node has decided it.
	RetryAfterMs *int64 `json:"retry_after_ms"`
	ResetAfterMs int64  `json:"reset_after_ms"`
	DelayMs      int64  `json:"delay_ms"`
	// Reason says why the request was denied. It is "unavailable" if Options.Unavailable has decided.
	Reason string `json:"reason"`
	DryRun bool   `json:"dry_run"`
	// Header has RateLimit, RateLimit-Policy and Retry-After, for the response to your client. Only Check sets it.
	Header http.Header `json:"-"`
}

// Decisions is the result of several checks.
type Decisions struct {
	// Allowed says whether all checks are allowed.
	Allowed bool       `json:"allowed"`
	Results []Decision `json:"results"`
}

// Refunded is the result of a refund or a reset.
type Refunded struct {
	Refunded  int64 `json:"refunded"`
	Capacity  int64 `json:"capacity"`
	Remaining int64 `json:"remaining"`
}

type requestBody struct {
	Limit    any    `json:"limit"`
	Key      string `json:"key"`
	Cost     *int64 `json:"cost,omitempty"`
	Plan     string `json:"plan,omitempty"`
	Priority string `json:"priority,omitempty"`
}

type namedDefinition struct {
	Name string `json:"name"`
	*Definition
}

func (r Request) body(prefix string) requestBody {
	body := requestBody{Limit: r.Limit, Key: validKey(prefix, r.Key), Cost: r.Cost, Plan: r.Plan, Priority: r.Priority}
	if r.Definition != nil {
		body.Limit = namedDefinition{r.Limit, r.Definition}
	}
	return body
}
