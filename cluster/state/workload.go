package state

import (
	"github.com/kvcluster/kvcluster/shard"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// Workload counts the sources that are assigned to one node.
type Workload struct {
	Sources  int
	Pushed   int // those whose engines connect to the node (catalog.Binds), so that they cannot move
	ByStripe [shard.Stripes]int32
}

// Movable returns the number of sources that another node could ingest.
func (w Workload) Movable() int { return w.Sources - w.Pushed }

func (w *Workload) add(n int, stripe shard.Stripe, pushed bool) {
	w.Sources += n
	w.ByStripe[stripe] += int32(n)
	if pushed {
		w.Pushed += n
	}
}

// Workload returns that of a node. It takes constant time if the view comes from a State.
func (v *View) Workload(node string) Workload {
	if v.workloads != nil {
		return v.workloads[node]
	}
	var w Workload
	for id, a := range v.AllAssignments() {
		if a.Node == node {
			w.add(1, v.SourceStripe(id), v.isPushed(id))
		}
	}
	return w
}

func (v *View) isPushed(source uint64) bool {
	if v.Catalog == nil {
		return false
	}
	s, _ := v.Catalog.Source(source)
	return catalog.Binds(s.Endpoint)
}

// countSource adds a source to a node's workload, or removes it if n is -1.
func (s *State) countSource(node string, source uint64, n int) {
	w := s.workloads[node]
	w.add(n, s.stripes.of(source), s.pushed[source])
	s.workloads[node] = w
	if w.Sources == 0 {
		delete(s.workloads, node)
	}
}
