// Package sequence decides what a stream does with each live batch, replay reply and timeout. It detects
// gaps, duplicates and engine restarts, and directs the replays that recover from them.
//
// The caller passes each input to a method of Stream, with the Facts that only the caller knows, and
// carries out the returned Step. The package is pure: it has no I/O, clocks or locks, and a Stream
// belongs to one goroutine. cluster/stream/DESIGN.md has the transition table and the rules.
package sequence

import "slices"

// Phase is the state of a stream's state machine.
type Phase uint8

// The phases. Probing and all later ones have exactly one replay request open.
const (
	Idle       Phase = iota // not connected
	Waiting                 // buffers until a handover or failover lets it resume
	Conflicted              // two publishers share its topic and rank; drops their batches
	Live                    // applies batches as they arrive
	Probing                 // live, and requests the batches after the cursor from an idle engine (rule T5)
	Fetching                // live, and requests a dump
	Checking                // live, and tests the replay endpoint without applying its replies
	Joining                 // buffers, and replays the engine's history
	Recovering              // buffers, and replays a gap
	Proving                 // buffers, and replays from the cursor to prove the engine run (rule T3)
)

func (p Phase) String() string {
	return [...]string{"idle", "waiting", "conflicted", "live", "probing", "fetching", "checking", "joining", "recovering", "proving"}[p]
}

// Current reports whether the stream is connected and handles live batches without buffering them.
func (p Phase) Current() bool { return p >= Conflicted && p <= Checking }

// Replays reports whether live batches wait for a replay.
func (p Phase) Replays() bool { return p >= Joining }

// Event is a cause for a stream to change its phase. 0 is none.
type Event uint8

// The events. DESIGN.md describes each.
const (
	Stopped Event = iota + 1
	Cleared
	Held
	Started
	Joined
	Skipped
	Doubted
	Probed
	Fetched
	Checked
	Dismissed
	Finished
	Abandoned
	Collided
	Parted
)

// transitions lists the phases that accept each event, and the resulting phase. An empty from allows every phase.
var transitions = [...]struct {
	from []Phase
	to   Phase
}{
	Stopped:   {nil, Idle},
	Cleared:   {[]Phase{Idle, Waiting, Live, Probing, Fetching, Checking, Joining, Recovering, Proving}, Idle},
	Held:      {[]Phase{Idle, Waiting, Live, Probing, Fetching, Checking}, Waiting},
	Started:   {[]Phase{Idle, Waiting}, Live},
	Joined:    {[]Phase{Idle, Waiting, Live, Fetching, Checking}, Joining},
	Skipped:   {[]Phase{Live, Probing, Fetching, Checking}, Recovering},
	Doubted:   {[]Phase{Idle, Waiting, Live, Fetching, Checking}, Proving},
	Probed:    {[]Phase{Live}, Probing},
	Fetched:   {[]Phase{Live}, Fetching},
	Checked:   {[]Phase{Live}, Checking},
	Dismissed: {[]Phase{Probing, Fetching, Checking}, Live},
	Finished:  {[]Phase{Probing, Joining, Recovering, Proving}, Live},
	Abandoned: {[]Phase{Joining, Recovering, Proving}, Live},
	Collided:  {[]Phase{Live, Fetching, Checking}, Conflicted},
	Parted:    {[]Phase{Conflicted}, Idle},
}

// Become is the only function that changes the phase. It returns an empty Step if the phase ignores the event.
func (s *Stream) Become(e Event) Step {
	t := transitions[e]
	if t.from != nil && !slices.Contains(t.from, s.Phase) {
		return Step{}
	}
	s.Phase = t.to
	s.Answer = Answer{}
	if s.Phase == Live {
		s.attempts = 0
	}
	return Step{Event: e, Ask: s.Phase >= Probing}
}
