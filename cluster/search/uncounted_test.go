package search

import (
	"reflect"
	"testing"

	"github.com/kvcluster/kvcluster/indexer"
)

// An uncounted request changes no counter at any node.
func TestUncountedReads(t *testing.T) {
	inBubble(t, func(t *testing.T) *rig {
		r := newThreeNodeRig(t, nil)
		totals := func(names ...string) (all []Stats) {
			for _, name := range names {
				s := r.nodes[name].s.Stats()
				s.MapAge, s.HedgeDelay = 0, 0
				all = append(all, s)
			}
			return all
		}
		owners, coordinator := totals("a", "b"), totals("c")
		x := r.nodes["c"].s.NewSearcher()
		defer x.Close()
		x.Begin(indexer.WithUncounted(t.Context()))
		result := x.rows(indexer.Read{Query: r.pathQuery(0)})
		_, slot := r.slot("0")
		states := x.Explain(r.pathQuery(0), slot, nil)
		if c, err := x.Completeness(); err != nil || c.Partial || len(result.Rows) != 2 || states[0].Tiers == 0 {
			t.Errorf("%+v, %+v, %+v, %v", result.Rows, states, c, err)
		}
		if after := totals("c"); !reflect.DeepEqual(after, coordinator) {
			t.Errorf("the coordinator counted %+v", after)
		}
		if after := totals("a", "b"); !reflect.DeepEqual(after, owners) {
			t.Errorf("the owners counted %+v", after)
		}

		r.check("a query with the same searcher", 0, r.queryWith(x, r.nodes["c"], 0))
		if after := totals("a", "b", "c"); after[2].Requests != 1 || after[0].Served+after[1].Served == 0 {
			t.Errorf("a later query was not counted: %+v", after)
		}
		return r
	})
}
