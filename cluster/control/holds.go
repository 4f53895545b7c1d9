package control

import (
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/roster"
	"github.com/kvcluster/kvcluster/cluster/state"
)

// unresponsiveOwner returns a live member that has replicas and does not respond, or "". A successor must fence
// every owner, so any handover would pause its stream until that member responds or counts as stuck.
func unresponsiveOwner(v *state.View, rights map[string]roster.Rights) string {
	for _, m := range v.Members {
		if rights[m.Name].Unresponsive && progressOf(v, m.Name).Partitions > 0 {
			return m.Name
		}
	}
	return ""
}

// withdrawUnreachable cancels the offers for balance whose successor cannot reach the engine. Until their timeout,
// they would count towards the limit of handovers, and so keep streams from other members.
func withdrawUnreachable(v *state.View, unreachable map[string]map[uint64]bool) (out []state.Command) {
	for _, source := range v.Handovers() {
		h := v.Assignment(source).Handover
		from, _ := v.Member(h.From)
		if h.Step == state.HandoverOffer && from.TakesStreams() && unreachable[h.To][source] {
			out = append(out, advanceHandover(v, source, state.HandoverCancel))
		}
	}
	return out
}

// holdAfterCancel holds whichever side has failed in an overdue handover: the successor or the source.
func (c *Control) holdAfterCancel(now time.Time, source uint64, h state.Handover, rights map[string]roster.Rights) {
	until := now.Add(cancelledHold)
	if rights[h.From].States.Any(roster.Backlogged) { // its load explains the failure, and relief cannot wait
		until = now.Add(changeWindow)
	}
	switch {
	case !rights[h.To].Alive(): // the roster already gives it nothing
	case h.Step == state.HandoverOffer: // it has not subscribed
		c.roster.Hold(h.To, until)
	default:
		c.leader.pacing.holdSource(source, until)
	}
}
