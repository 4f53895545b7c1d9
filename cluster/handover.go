package cluster

import (
	"github.com/kvcluster/kvcluster/cluster/ingest"
	"github.com/kvcluster/kvcluster/cluster/state"
)

// handovers returns the planned moves in which this node's ingest has a part.
func (n *Node) handovers(v *state.View) (out []ingest.Handover) {
	for _, id := range v.Handovers() {
		s, _ := v.Catalog.Source(id)
		a := v.Assignments[s.ID]
		h := a.Handover
		if incoming := h.To == n.cfg.Name; incoming || a.Node == n.cfg.Name {
			out = append(out, ingest.Handover{Handover: h, Source: s, Tenure: a.Tenure, Incoming: incoming})
		}
	}
	return out
}

// advanceHandover is ingest.Deps.Handover.
func (c commands) advanceHandover(step state.AdvanceHandover, done func(error)) {
	c.propose(state.Command{Handover: &step}, done)
}
