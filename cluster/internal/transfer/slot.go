package transfer

import "slices"

// transition lists the phases that accept an event, and the resulting phase. An empty from allows every phase.
type transition[Phase comparable] struct {
	from []Phase
	to   Phase
}

func (t transition[Phase]) apply(p Phase) (Phase, bool) {
	if len(t.from) > 0 && !slices.Contains(t.from, p) {
		return p, false
	}
	return t.to, true
}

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

// SlotEvent is a cause for a slot to change its phase.
type SlotEvent uint8

// The events of a slot. DESIGN.md describes each.
const (
	Inherited SlotEvent = iota
	Begun
	Adopted
	AdoptedEmpty
	AdoptionFailed
	HandoverFailed
	Proved
	Disproved
	Ended
	Lost
	Salvaged
	RenewalRefused
	Left
)

var slotTransitions = [...]transition[SlotPhase]{
	Inherited:      {nil, Adopting},
	Begun:          {nil, Active},
	Adopted:        {[]SlotPhase{Adopting}, Unproved},
	AdoptedEmpty:   {[]SlotPhase{Adopting}, Active},
	AdoptionFailed: {[]SlotPhase{Adopting}, Replacing},
	HandoverFailed: {[]SlotPhase{Adopting}, Stranded},
	Proved:         {[]SlotPhase{Unproved}, Active},
	Disproved:      {[]SlotPhase{Unproved}, Replacing},
	Ended:          {[]SlotPhase{Active}, Renewing},
	Lost:           {[]SlotPhase{Active}, Salvaging},
	Salvaged:       {[]SlotPhase{Salvaging}, Renewing},
	RenewalRefused: {[]SlotPhase{Replacing}, Renewing},
	Left:           {nil, Gone},
}

// Next returns the phase after an event, and false for an event that the phase ignores.
func (p SlotPhase) Next(e SlotEvent) (SlotPhase, bool) { return slotTransitions[e].apply(p) }

// Writes reports whether batches reach the slot's translator. Otherwise they are queued.
func (p SlotPhase) Writes() bool { return p == Active || p == Unproved }

// Proposes reports whether the slot proposes an incarnation to Raft.
func (p SlotPhase) Proposes() bool { return p == Unassigned || p == Renewing || p == Replacing }

// HoldsStream reports whether the slot's stream must wait, because the slot decides where it resumes.
func (p SlotPhase) HoldsStream() bool { return p == Adopting || p == Stranded || p == Replacing }
