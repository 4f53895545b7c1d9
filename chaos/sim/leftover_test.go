package sim

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// The ingest node dies while a former owner lingers, so that owner gets no request to free its
// replica. The final checks of every schedule accept no leftover.
func TestFormerOwnerFreesItsReplicas(t *testing.T) {
	inWorld(t, Config{Seed: 4, Nodes: 4, Engines: 4, Partitions: 2, Replicas: 2, Slow: true, Pinned: true}, false, func(w *world) {
		// The leader must survive: its successor would undo the move for balance.
		v, sources := w.view(), w.view().Catalog.Sources()
		source := sources[slices.IndexFunc(sources, func(s catalog.Source) bool { return v.Assignment(s.ID).Node != leader(w) })]
		ingest := w.named(v.Assignment(source.ID).Node)
		l, _ := incarnationIn(v, source.Worker)
		var former *node
		var move state.Move
		for p, owners := range v.Owners {
			for _, o := range owners {
				if held, _ := w.named(o.Name).replicaOf(l.group, l.slot, uint32(p)); o.Name != ingest.name && len(held) > 0 {
					former, move = w.named(o.Name), state.Move{Partition: uint32(p), Drop: o.Name}
				}
			}
		}
		if former == nil {
			w.fail("no other node holds blocks of the stream")
			return
		}
		move.To = v.Members[slices.IndexFunc(v.Members, func(m state.Member) bool { return v.Owned(move.Partition, m.Name) == 0 && m.Name != ingest.name })].Name
		if err := w.propose(context.Background(), former.process, state.Command{Begin: &state.Begin{Moves: []state.Move{move}}}); err != nil {
			w.fail("begin the move: %v", err)
		}
		w.check(w.awaitAll(5*time.Second, func() string {
			if w.view().Owned(move.Partition, former.name) != 0 {
				return "the move does not commit"
			}
			return ""
		}))
		ingest.kill()
		w.within(20*time.Second, func() string {
			if held, _ := former.replicaOf(l.group, l.slot, move.Partition); len(held) > 0 || former.member.Owner().Stats().Swept == 0 {
				return fmt.Sprintf("%s holds %d blocks of the replica and has freed %d replicas", former.name, len(held), former.member.Owner().Stats().Swept)
			}
			return ""
		})
	})
}
