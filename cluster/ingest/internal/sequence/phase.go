// Package sequence decides, without I/O or clocks, what a stream does with each live batch, reply and
// timeout. cluster/ingest/DESIGN.md has its tables.
package sequence

import "slices"

// Phase is what a stream is doing.
type Phase uint8

// The phases. Those from Probing on have one replay request open.
const (
	Idle       Phase = iota // not connected
	Waiting                 // buffers until a handover or failover lets it go on
	Conflicted              // two publishers share its name; drops their batches
	Live                    // applies batches as they come
	Probing                 // live, and asks an idle engine what follows the cursor (rule T5)
	Checking                // live, and reads a replay without applying it
	Joining                 // buffers, and replays the engine's history
	Recovering              // buffers, and replays a gap
	Proving                 // buffers, and replays from the cursor to prove the engine run (rule T3)
)

func (p Phase) String() string {
	return [...]string{"idle", "waiting", "conflicted", "live", "probing", "checking", "joining", "recovering", "proving"}[p]
}

// Current reports whether the stream is connected and waits for nothing.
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
	Checked
	Dismissed
	Finished
	Abandoned
	Collided
	Parted
)

// transitions says where each event leads. An empty from allows every phase.
var transitions = [...]struct {
	from []Phase
	to   Phase
}{
	Stopped:   {nil, Idle},
	Cleared:   {[]Phase{Idle, Waiting, Live, Probing, Checking, Joining, Recovering, Proving}, Idle},
	Held:      {[]Phase{Idle, Waiting, Live, Probing, Checking}, Waiting},
	Started:   {[]Phase{Idle, Waiting}, Live},
	Joined:    {[]Phase{Idle, Waiting, Live, Checking}, Joining},
	Skipped:   {[]Phase{Live, Probing, Checking}, Recovering},
	Doubted:   {[]Phase{Idle, Waiting, Live, Checking}, Proving},
	Probed:    {[]Phase{Live}, Probing},
	Checked:   {[]Phase{Live}, Checking},
	Dismissed: {[]Phase{Probing, Checking}, Live},
	Finished:  {[]Phase{Probing, Joining, Recovering, Proving}, Live},
	Abandoned: {[]Phase{Joining, Recovering, Proving}, Live},
	Collided:  {[]Phase{Live, Checking}, Conflicted},
	Parted:    {[]Phase{Conflicted}, Idle},
}

// Become is the only function that changes the phase. It returns an empty Step if the phase ignores the event.
func (s *Stream) Become(e Event) Step {
	t := transitions[e]
	if t.from != nil && !slices.Contains(t.from, s.Phase) {
		return Step{}
	}
	s.Phase, s.Answer = t.to, Answer{}
	if s.Phase == Live {
		s.attempts = 0
	}
	return Step{Event: e, Ask: s.Phase >= Probing}
}
