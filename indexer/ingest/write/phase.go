package write

// SlotPhase is the phase of one rank at its ingest node.
type SlotPhase uint8

// The phases of a slot.
const (
	Unassigned SlotPhase = iota // a discovered rank waits for its first incarnation
	Adopting                    // the owners are being fenced, and their replicas fetched
	Stranded                    // adoption failed in a handover; it waits for a failover, which marks responses
	Unproved                    // the replicas are adopted, and the engine has yet to send their last batch again
	Active                      // batches are applied
	Salvaging                   // the incarnation has ended, and is dumped for healing before it is cleared
	Renewing                    // it waits for a new incarnation, while its stream continues
	Replacing                   // the same for an inherited incarnation; its stream waits too
	Gone                        // unregistered, or moved to another node
)

func (p SlotPhase) String() string {
	return [...]string{"unassigned", "adopting", "stranded", "unproved", "active", "salvaging", "renewing", "replacing", "gone"}[p]
}

// Writes reports whether batches reach the slot's translator. Otherwise they are queued.
func (p SlotPhase) Writes() bool { return p == Active || p == Unproved }

// Proposes reports whether the slot proposes an incarnation to Raft.
func (p SlotPhase) Proposes() bool { return p == Unassigned || p == Renewing || p == Replacing }

// HoldsStream reports whether the slot's stream must wait, because the slot decides where it resumes.
func (p SlotPhase) HoldsStream() bool { return p == Adopting || p == Stranded || p == Replacing }
