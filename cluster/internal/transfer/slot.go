package transfer

import (
	"slices"

	"github.com/kvcluster/kvcluster/indexer/ingest"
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

var slotTransitions = [...]transition[ingest.SlotPhase]{
	Inherited:      {nil, ingest.SlotAdopting},
	Begun:          {nil, ingest.SlotActive},
	Adopted:        {[]ingest.SlotPhase{ingest.SlotAdopting}, ingest.SlotUnproved},
	AdoptedEmpty:   {[]ingest.SlotPhase{ingest.SlotAdopting}, ingest.SlotActive},
	AdoptionFailed: {[]ingest.SlotPhase{ingest.SlotAdopting}, ingest.SlotReplacing},
	HandoverFailed: {[]ingest.SlotPhase{ingest.SlotAdopting}, ingest.SlotStranded},
	Proved:         {[]ingest.SlotPhase{ingest.SlotUnproved}, ingest.SlotActive},
	Disproved:      {[]ingest.SlotPhase{ingest.SlotUnproved}, ingest.SlotReplacing},
	Ended:          {[]ingest.SlotPhase{ingest.SlotActive}, ingest.SlotRenewing},
	Lost:           {[]ingest.SlotPhase{ingest.SlotActive}, ingest.SlotSalvaging},
	Salvaged:       {[]ingest.SlotPhase{ingest.SlotSalvaging}, ingest.SlotRenewing},
	RenewalRefused: {[]ingest.SlotPhase{ingest.SlotReplacing}, ingest.SlotRenewing},
	Left:           {nil, ingest.SlotGone},
}

// After returns the phase that follows the event, and false if the phase ignores it.
func (e SlotEvent) After(p ingest.SlotPhase) (ingest.SlotPhase, bool) {
	return slotTransitions[e].apply(p)
}
