package ingest

// SlotPhase is the phase of one rank at its ingest node. Package cluster/internal/transfer has the transitions, and
// cluster/stream makes them.
type SlotPhase uint8

// The phases of a slot.
const (
	SlotUnassigned SlotPhase = iota // a discovered rank waits for its first incarnation
	SlotAdopting                    // the owners are being fenced, and their replicas fetched
	SlotStranded                    // adoption failed in a handover; the slot waits for a failover, which marks responses
	SlotUnproved                    // the replicas are adopted, and the engine has yet to send their last batch again
	SlotActive                      // batches are applied
	SlotSalvaging                   // the incarnation has ended, and is dumped for healing before it is cleared
	SlotRenewing                    // the slot waits for a new incarnation, while its stream continues
	SlotReplacing                   // the slot waits for a new incarnation in place of an inherited one; its stream waits too
	SlotGone                        // unregistered, or moved to another node
)

func (p SlotPhase) String() string {
	return [...]string{"unassigned", "adopting", "stranded", "unproved", "active", "salvaging", "renewing", "replacing", "gone"}[p]
}

// Writes reports whether batches reach the slot's translator. Otherwise they are queued.
func (p SlotPhase) Writes() bool { return p == SlotActive || p == SlotUnproved }

// Proposes reports whether the slot proposes an incarnation to Raft.
func (p SlotPhase) Proposes() bool {
	return p == SlotUnassigned || p == SlotRenewing || p == SlotReplacing
}

// HoldsStream reports whether the slot's stream must wait, because the slot decides where it resumes.
func (p SlotPhase) HoldsStream() bool {
	return p == SlotAdopting || p == SlotStranded || p == SlotReplacing
}
