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
	Inherited:      {nil, write.Adopting},
	Begun:          {nil, write.Active},
	Adopted:        {[]write.SlotPhase{write.Adopting}, write.Unproved},
	AdoptedEmpty:   {[]write.SlotPhase{write.Adopting}, write.Active},
	AdoptionFailed: {[]write.SlotPhase{write.Adopting}, write.Replacing},
	HandoverFailed: {[]write.SlotPhase{write.Adopting}, write.Stranded},
	Proved:         {[]write.SlotPhase{write.Unproved}, write.Active},
	Disproved:      {[]write.SlotPhase{write.Unproved}, write.Replacing},
	Ended:          {[]write.SlotPhase{write.Active}, write.Renewing},
	Lost:           {[]write.SlotPhase{write.Active}, write.Salvaging},
	Salvaged:       {[]write.SlotPhase{write.Salvaging}, write.Renewing},
	RenewalRefused: {[]write.SlotPhase{write.Replacing}, write.Renewing},
	Left:           {nil, write.Gone},
}

// After returns the phase that follows the event, and false if the phase ignores it.
func (e SlotEvent) After(p write.SlotPhase) (write.SlotPhase, bool) {
	return slotTransitions[e].apply(p)
}
