package transfer

import "github.com/kvcluster/kvcluster/cluster/state"

// SourcePhase is a node's part in the handover of one source.
type SourcePhase uint8

// The phases of a source. The outgoing node has Offering and Frozen, and the successor the later ones.
const (
	Steady     SourcePhase = iota // no handover
	Offering                      // still ingests, until the successor's subscription overlaps with its own
	Frozen                        // buffers and writes nothing, until it has released or the offer ends
	Standby                       // buffers, and is not ready to take the stream
	Subscribed                    // buffers, and has reported its first batch
	Splicing                      // has the stream, and has yet to compare its buffer with the released batch
	Lagging                       // its buffer ended before the released batch, which is still to come
	Resuming                      // waits until the stream runs
	Finishing                     // waits until the owners have carried their replicas over
)

func (p SourcePhase) String() string {
	return [...]string{"steady", "offering", "frozen", "standby", "subscribed", "splicing", "lagging", "resuming", "finishing"}[p]
}

// SourceEvent is a cause for a source to change its phase.
type SourceEvent uint8

// The events of a source. DESIGN.md describes each.
const (
	Offered SourceEvent = iota
	Overlapped
	Invited
	Readied
	Granted
	GrantedWithoutOverlap
	Lagged
	Compared
	Resumed
	Closed
)

var sourceTransitions = [...]transition[SourcePhase]{
	Offered:               {[]SourcePhase{Steady}, Offering},
	Overlapped:            {[]SourcePhase{Offering}, Frozen},
	Invited:               {[]SourcePhase{Steady}, Standby},
	Readied:               {[]SourcePhase{Standby}, Subscribed},
	Granted:               {[]SourcePhase{Subscribed}, Splicing},
	GrantedWithoutOverlap: {[]SourcePhase{Steady, Standby, Subscribed}, Resuming},
	Lagged:                {[]SourcePhase{Splicing}, Lagging},
	Compared:              {[]SourcePhase{Splicing, Lagging}, Resuming},
	Resumed:               {[]SourcePhase{Splicing, Lagging, Resuming}, Finishing},
	Closed:                {nil, Steady},
}

// Next returns the phase after an event, and false for an event that the phase ignores.
func (p SourcePhase) Next(e SourceEvent) (SourcePhase, bool) { return sourceTransitions[e].apply(p) }

// Buffers reports whether the source must not write, because another node does or may.
func (p SourcePhase) Buffers() bool { return p == Frozen || p == Standby || p == Subscribed }

// Compares reports whether the overlap of the two subscriptions may yet prove the engine run.
func (p SourcePhase) Compares() bool { return p == Splicing || p == Lagging }

// Successor reports whether the source was released to this node by a handover that has not ended.
func (p SourcePhase) Successor() bool { return p >= Splicing }

// Observe returns the event for a view that has the handover h. If h has another ID than the previous view's
// handover, the caller must apply Closed first.
func (p SourcePhase) Observe(h state.Handover, incoming bool) SourceEvent {
	switch {
	case h.ID == 0:
		return Closed
	case !incoming:
		return Offered
	case h.Offered():
		return Invited
	case p == Subscribed && h.Position.Set:
		return Granted
	}
	return GrantedWithoutOverlap
}

// Progress is what a node observes of a source during a handover.
type Progress struct {
	Connected bool // to the engine
	Settled   bool // the latest attempt to subscribe has had time to reach the engine
	Quiet     bool // no batch is in flight
	Ready     bool // the node can reach the owners, and has the capacity for the stream
	Live      bool // the stream applies batches as they come, and none is buffered
	Waiting   bool // the stream waits for a slot or for the released batch
	Busy      bool // a slot queues its batches, is catching up, or is about to discard blocks
	Stranded  bool // a slot is in the phase Stranded
	// Continuable is true if the successor can rebuild the slots' state from their replicas.
	Continuable bool
	// Applied is true if the owners have applied everything that was written before the current phase began.
	Applied bool
	// Cursor is the batch that the stream had last applied, and First the oldest buffered one.
	Cursor, First state.Position
}

// Action is the next thing to do: apply Event if Moves is set, or else propose Step with At if Step is not 0.
type Action struct {
	Moves bool
	Event SourceEvent
	Step  state.HandoverStep
	At    state.Position
}

// Poll returns the next action in a handover (rules H1, H2, H4).
func (p SourcePhase) Poll(h state.Handover, x Progress) Action {
	subscribed := x.Subscribed()
	switch {
	case p == Offering && x.overlapped(h) && !x.Continuable, p.Successor() && x.Stranded:
		return Action{Step: state.HandoverForce}
	case p == Offering && x.overlapped(h):
		return Action{Moves: true, Event: Overlapped}
	case p == Frozen && x.Applied:
		return Action{Step: state.HandoverRelease, At: x.Cursor}
	case p == Standby && subscribed && x.Ready:
		return Action{Moves: true, Event: Readied}
	case p == Subscribed && subscribed && (h.Step != state.HandoverSubscribed || h.Position != x.First):
		return Action{Step: state.HandoverSubscribed, At: x.First}
	case p == Finishing && !x.Waiting && x.Applied:
		return Action{Step: state.HandoverFinish}
	case p.Successor() && p != Finishing && !x.Waiting:
		return Action{Moves: true, Event: Resumed}
	}
	return Action{}
}

// Subscribed reports whether the successor receives the engine's batches.
func (x Progress) Subscribed() bool { return x.First.Set || x.Connected && x.Settled }

// overlapped reports whether the successor has the outgoing node's last batch, or the stream is idle.
func (x Progress) overlapped(h state.Handover) bool {
	switch {
	case x.Busy:
		return false
	case !x.Connected:
		return x.Settled // there is nothing to overlap with
	case h.Step != state.HandoverSubscribed || !x.Live:
		return false
	case h.Position.Set: // adjacent sequences are not enough: they may belong to two engine runs
		return x.Cursor.Set && x.Cursor.Sequence >= h.Position.Sequence
	}
	return x.Quiet
}

// Overlap compares the successor's buffer and the adopted replicas with the released batch.
type Overlap struct {
	Earlier, Later bool // the buffer has batches with lower, or higher, sequences
	Same, Other    bool // it has, or has just dropped, that sequence, with the same or with other content
	Adjacent       bool // it has the next sequence
	Restarted      bool // it begins where the sequence went back
	Reconnected    bool // the subscription has lost a connection
	OwnersAgree    bool // every slot has adopted exactly the batches up to the released one
	OneRun         bool // the engine cannot restart on this stream, because each run has its own
}

// Add compares one batch of the successor with the released one.
func (o *Overlap) Add(batch, released state.Position) {
	switch {
	case batch.Sequence < released.Sequence:
		o.Earlier = true
	case batch.Sequence > released.Sequence:
		o.Later = true
		o.Adjacent = o.Adjacent || batch.Sequence == released.Sequence+1
	default:
		o.Same = batch.Digest == released.Digest
		o.Other = !o.Same
	}
}

// Splice is the decision on how the successor's stream continues.
type Splice uint8

// The outcomes. All but SpliceRestart drop the buffered batches before the released one.
const (
	SpliceContinue Splice = iota // the overlap proves the engine run (rule T3)
	SpliceWait                   // the released batch is still to come
	SpliceProve                  // as in a failover: a replay must prove the engine run
	SpliceRestart                // the same, and the replay shows whether a restart came before or after the release
)

// Splice decides how the stream continues. The phase must be one that Compares.
func (p SourcePhase) Splice(o Overlap) Splice {
	if o.Same { // the outgoing node has handled every restart and reconnection before this batch (rule H1)
		o.Restarted, o.Reconnected = false, false
	}
	lacksReleased := (o.Earlier || p == Lagging) && !o.Same
	switch {
	case o.Restarted:
		return SpliceRestart
	case o.Reconnected || o.Other || !o.OwnersAgree:
		return SpliceProve
	case lacksReleased && o.Adjacent && !o.OneRun:
		// The lower sequences may be those of a new engine run, and the stream would find no gap to check.
		return SpliceProve
	case lacksReleased && !o.Later:
		return SpliceWait
	}
	return SpliceContinue
}
