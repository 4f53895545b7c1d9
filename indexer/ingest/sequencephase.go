package ingest

import "slices"

// StreamPhase is the state of a stream's state machine.
type StreamPhase uint8

// The phases. StreamProbing and all later ones have exactly one replay request open.
const (
	StreamIdle       StreamPhase = iota // not connected
	StreamWaiting                       // buffers live batches until a handover or failover lets the stream resume
	StreamConflicted                    // two publishers share its topic and rank; drops their batches
	StreamLive                          // applies batches as they arrive
	StreamProbing                       // live, and requests the batches after the cursor from an idle engine (rule T5)
	StreamFetching                      // live, and requests a dump
	StreamChecking                      // live, and tests the replay endpoint without applying its replies
	StreamJoining                       // buffers, and replays the engine's history
	StreamRecovering                    // buffers, and replays a gap
	StreamProving                       // buffers, and replays from the cursor to prove the engine run (rule T3)
)

func (p StreamPhase) String() string {
	return [...]string{"idle", "waiting", "conflicted", "live", "probing", "fetching", "checking", "joining", "recovering", "proving"}[p]
}

// Current reports whether the stream is connected and handles live batches without buffering them.
func (p StreamPhase) Current() bool { return p >= StreamConflicted && p <= StreamChecking }

// Replays reports whether live batches wait for a replay.
func (p StreamPhase) Replays() bool { return p >= StreamJoining }

// StreamEvent is a cause for a stream to change its phase. 0 is none.
type StreamEvent uint8

// The events. DESIGN.md describes each.
const (
	EventStopped StreamEvent = iota + 1
	EventCleared
	EventHeld
	EventStarted
	EventJoined
	EventSkipped
	EventDoubted
	EventProbed
	EventFetched
	EventChecked
	EventDismissed
	EventFinished
	EventAbandoned
	EventCollided
	EventParted
)

// streamTransitions lists the phases that accept each event, and the resulting phase. An empty from allows every phase.
var streamTransitions = [...]struct {
	from []StreamPhase
	to   StreamPhase
}{
	EventStopped:   {nil, StreamIdle},
	EventCleared:   {[]StreamPhase{StreamIdle, StreamWaiting, StreamLive, StreamProbing, StreamFetching, StreamChecking, StreamJoining, StreamRecovering, StreamProving}, StreamIdle},
	EventHeld:      {[]StreamPhase{StreamIdle, StreamWaiting, StreamLive, StreamProbing, StreamFetching, StreamChecking}, StreamWaiting},
	EventStarted:   {[]StreamPhase{StreamIdle, StreamWaiting}, StreamLive},
	EventJoined:    {[]StreamPhase{StreamIdle, StreamWaiting, StreamLive, StreamFetching, StreamChecking}, StreamJoining},
	EventSkipped:   {[]StreamPhase{StreamLive, StreamProbing, StreamFetching, StreamChecking}, StreamRecovering},
	EventDoubted:   {[]StreamPhase{StreamIdle, StreamWaiting, StreamLive, StreamFetching, StreamChecking}, StreamProving},
	EventProbed:    {[]StreamPhase{StreamLive}, StreamProbing},
	EventFetched:   {[]StreamPhase{StreamLive}, StreamFetching},
	EventChecked:   {[]StreamPhase{StreamLive}, StreamChecking},
	EventDismissed: {[]StreamPhase{StreamProbing, StreamFetching, StreamChecking}, StreamLive},
	EventFinished:  {[]StreamPhase{StreamProbing, StreamJoining, StreamRecovering, StreamProving}, StreamLive},
	EventAbandoned: {[]StreamPhase{StreamJoining, StreamRecovering, StreamProving}, StreamLive},
	EventCollided:  {[]StreamPhase{StreamLive, StreamFetching, StreamChecking}, StreamConflicted},
	EventParted:    {[]StreamPhase{StreamConflicted}, StreamIdle},
}

// Become is the only function that changes the phase. It returns an empty Step if the phase ignores the event.
func (s *Sequencer) Become(e StreamEvent) Step {
	t := streamTransitions[e]
	if t.from != nil && !slices.Contains(t.from, s.Phase) {
		return Step{}
	}
	s.Phase = t.to
	s.Answer = ReplayProgress{}
	if s.Phase == StreamLive {
		s.attempts = 0
	}
	return Step{Event: e, Ask: s.Phase >= StreamProbing}
}
