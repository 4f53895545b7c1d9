package queue

import (
	"strconv"
	"time"
)

// Priority orders the waiting requests. A higher one goes first.
type Priority int

// The named priorities. Any other value is valid too.
const (
	Low    Priority = -1
	Normal Priority = 0
	High   Priority = 1
)

func (p Priority) String() string {
	switch p {
	case Low:
		return "low"
	case Normal:
		return "normal"
	case High:
		return "high"
	}
	return strconv.Itoa(int(p))
}

// Terms says when a request gets its turn. The zero value is an ordinary request of an anonymous client.
type Terms struct {
	Priority Priority
	// Tenant names the client whose turn the request uses. Metrics and logs show the name, so it is never a key.
	Tenant string
	// Listed says that the operator has named the tenant. Clients can make up any number of other tenants.
	Listed bool
	// Weight is the tenant's share of the engines' time, relative to the other tenants; 0 = 1.
	Weight float64
	// Deadline is the longest time from the request's arrival to its first token; 0 = none. A request that need not
	// wait is always sent, so the smallest Deadline means "now or never".
	Deadline time.Duration
	// Pace is the longest mean time between two output tokens; 0 = any.
	Pace time.Duration
}

// Backlog describes the waiting requests of one tenant at one priority.
type Backlog struct {
	Model    string
	Priority Priority
	Tenant   string
	Listed   bool // see Terms.Listed
	Requests int
	Oldest   time.Duration // the longest wait so far
}
