package transfer

import (
	"slices"

	"github.com/kvcluster/kvcluster/indexer/ingest/write"
)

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

var slotTransitions = [...]transition[write.SlotPhase]{
	Inherited:      {nil, write.SlotAdopting},
	Begun:          {nil, write.SlotActive},
	Adopted:        {[]write.SlotPhase{write.SlotAdopting}, write.SlotUnproved},
	AdoptedEmpty:   {[]write.SlotPhase{write.SlotAdopting}, write.SlotActive},
	AdoptionFailed: {[]write.SlotPhase{write.SlotAdopting}, write.SlotReplacing},
	HandoverFailed: {[]write.SlotPhase{write.SlotAdopting}, write.SlotStranded},
	Proved:         {[]write.SlotPhase{write.SlotUnproved}, write.SlotActive},
	Disproved:      {[]write.SlotPhase{write.SlotUnproved}, write.SlotReplacing},
	Ended:          {[]write.SlotPhase{write.SlotActive}, write.SlotRenewing},
	Lost:           {[]write.SlotPhase{write.SlotActive}, write.SlotSalvaging},
	Salvaged:       {[]write.SlotPhase{write.SlotSalvaging}, write.SlotRenewing},
	RenewalRefused: {[]write.SlotPhase{write.SlotReplacing}, write.SlotRenewing},
	Left:           {nil, write.SlotGone},
}

// After returns the phase that follows the event, and false if the phase ignores it.
func (e SlotEvent) After(p write.SlotPhase) (write.SlotPhase, bool) {
	return slotTransitions[e].apply(p)
}
