package transfer

import "github.com/kvcluster/kvcluster/cluster/state"

// Fence is the restriction that one view puts on the writers of an incarnation (rules L3, H3).
type Fence struct {
	Incarnation uint64 // the incarnation
	Epoch       uint64 // lower assignment epochs are refused
	// Readable is the outgoing node's epoch during a released handover, and otherwise 0.
	Readable uint64
}

// FenceOf returns the fence for an incarnation of an assigned source. An incarnation that is no
// older than the assignment has had no other writer, and gets the zero Fence, which does nothing.
func FenceOf(a state.Assignment, incarnation uint64) Fence {
	switch {
	case incarnation >= a.AssignmentEpoch:
		return Fence{}
	case a.Handover.Released():
		return Fence{incarnation, a.AssignmentEpoch, a.Handover.FromEpoch}
	}
	return Fence{Incarnation: incarnation, Epoch: a.AssignmentEpoch}
}

// Released reports whether a view keeps older replicas of a slot readable under an epoch.
func Released(v *state.View, group, slot uint32, epoch uint64) bool {
	return ReleaseOf(v, group, slot, epoch).Released()
}

// ReleaseOf returns the slot's handover if Released is true, and otherwise the zero value.
func ReleaseOf(v *state.View, group, slot uint32, epoch uint64) state.Handover {
	if len(v.Handovers()) == 0 {
		return state.Handover{}
	}
	s, _ := v.Catalog.SlotSource(group, slot)
	a := v.Assignment(s.ID)
	for _, r := range s.Ranks {
		if f := FenceOf(a, r.Incarnation); r.Slot == slot && f.Epoch == epoch && f.Readable != 0 {
			return a.Handover
		}
	}
	return state.Handover{}
}

// Gate is an owner's record of which ingest node may write one slot. The owner drops the slot's replicas whenever
// Incarnation changes. A Gate is a value, and its methods return the updated one.
type Gate struct {
	Incarnation uint64 // the incarnation that has arrived; 0 = none
	Epoch       uint64 // the highest assignment epoch known in Incarnation; it never falls
	Retired     uint64 // incarnations up to this one have ended
	Fence       Fence  // the latest from the log, possibly for an incarnation that has not arrived
}

// Fenced returns the gate after a fence. Fences of one epoch apply in the order of their views.
func (g Gate) Fenced(f Fence) Gate {
	if f.Incarnation > g.Fence.Incarnation || f.Incarnation == g.Fence.Incarnation && f.Epoch >= g.Fence.Epoch {
		g.Fence = f
	}
	if f.Incarnation == g.Incarnation {
		g.Epoch = max(g.Epoch, f.Epoch)
	}
	return g
}

// Retire returns the gate after an incarnation has ended.
func (g Gate) Retire(incarnation uint64) Gate {
	if g.Retired = max(g.Retired, incarnation); g.Incarnation <= incarnation {
		g.Incarnation, g.Epoch = 0, 0
	}
	return g
}

// Readable reports whether an in-sync replica of an epoch may be read.
func (g Gate) Readable(epoch uint64) bool {
	return epoch == g.Epoch || epoch != 0 && g.Fence == Fence{g.Incarnation, g.Epoch, epoch}
}

// MessageKind classifies a message by what it may change in a Gate.
type MessageKind uint8

// The kinds of message.
const (
	// MessageClaim may begin an incarnation and raise its epoch: an open, a carry, the first part
	// of a resync, and the fence of a new ingest node.
	MessageClaim MessageKind = iota
	// MessageFrame is a frame from another node. It may raise the epoch.
	MessageFrame
	// MessageSequel relies on an earlier claim and changes nothing: a local frame, a later part of
	// a resync, a close or a cursor.
	MessageSequel
)

// Verdict is an owner's decision on a message.
type Verdict uint8

// The verdicts.
const (
	Admitted           Verdict = iota
	RefusedIncarnation         // the incarnation has ended or has not begun here
	RefusedEpoch               // a higher epoch is known
)

// Admit decides on a message. A message with the gate's own Incarnation and Epoch is always admitted and
// changes nothing, so the caller may skip Admit for it.
func (g Gate) Admit(kind MessageKind, incarnation, epoch uint64) (Gate, Verdict) {
	if kind == MessageClaim && incarnation > max(g.Incarnation, g.Retired) {
		g.Incarnation, g.Epoch = incarnation, 0
		g = g.Fenced(g.Fence) // the log may have deposed the sender before its first message came
	}
	switch {
	case incarnation != g.Incarnation || incarnation == 0:
		return g, RefusedIncarnation
	case epoch < g.Epoch:
		return g, RefusedEpoch
	case kind != MessageSequel:
		g.Epoch = epoch
	}
	return g, Admitted
}

// Outdates reports whether the verdict on a message takes the sender's replica out of service.
// The sender may have released the stream while this owner was silent, and a handover would then
// read a replica that lacks the message (rule H3). A replica of a later epoch has missed nothing.
func (v Verdict) Outdates(replicaEpoch, messageEpoch uint64) bool {
	return v == RefusedEpoch && replicaEpoch <= messageEpoch
}
