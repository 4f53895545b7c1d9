package transport

import "time"

// LateAfter is the age from which unread input is reported. It leaves 50 ms of the staleness bound
// for the report to take effect.
const LateAfter = 200 * time.Millisecond

// Backlog describes a connection whose messages are handled late.
type Backlog struct {
	Handler SubscribeHandler
	Since   time.Time // no unread message arrived earlier
}

// BacklogLoop is a Loop that knows the age of its unread input. Replays do not count.
type BacklogLoop interface {
	// OnBacklog registers report, which the loop calls several times a second with the connections that are
	// behind by LateAfter, and once with none when all have caught up. The slice is reused. OnBacklog must run on
	// the loop.
	OnBacklog(report func([]Backlog))
	// Unreported returns how old unread input may be if the loop is too late to report it, as after
	// a pause of the process; otherwise 0. Any goroutine may call it.
	Unreported(now time.Time) time.Duration
}
