package send

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// An owner that appears dead is not sent the messages that close its replicas, so its acknowledgements prove
// nothing. With a renewed lease it can serve the old epoch until the handover ends (H3).
func TestHandoverWaitsForUnnotifiedOwner(t *testing.T) {
	for name, alive := range map[string]bool{"told": true, "seems dead": false} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := newFixture(t, func(c *Config) { c.Alive = func(node string) bool { return node != "b" || alive } })
				for q := range uint32(2) {
					p.do(state.Command{Begin: &state.Begin{Moves: []state.Move{{Partition: q, To: "c"}}}})
				}
				p.do(state.Command{Register: &state.Registration{Node: "c", Registration: catalog.Registration{
					Worker: "i0", Group: catalog.GroupKey{Model: "m"}, BlockSize: 16, Endpoint: "tcp://e:1"}}})
				src := p.state.View().Catalog.Sources()[0]
				advance := func(step state.HandoverStep) (epoch uint64) {
					a := p.state.View().Assignments[src.ID]
					p.do(state.Command{Handover: &state.AdvanceHandover{Source: src.ID, AssignmentEpoch: a.AssignmentEpoch, ID: a.Handover.ID, Step: step, To: "a"}})
					return p.state.View().Assignments[src.ID].AssignmentEpoch
				}
				advance(state.HandoverOffer)
				epoch := advance(state.HandoverRelease)

				b, c := sessionTo("b", 1), sessionTo("c", 2)
				p.fan.OnPeer(b, true)
				p.fan.OnPeer(c, true)
				l := wire.SlotIncarnation{Group: 1, Slot: 0, Incarnation: src.Ranks[0].Incarnation}
				must(t, p.fan.Adopt(l, epoch, map[string][]wire.AppliedPosition{
					"c": {{Partition: 0, AssignmentEpoch: l.Incarnation, Sequence: 7}, {Partition: 1, AssignmentEpoch: l.Incarnation, Sequence: 9}},
				}, []uint64{7, 9}))
				p.fan.OnAck(b, 1<<20)
				p.fan.OnAck(c, 1<<20)

				waits := func(when string, want bool) {
					t.Helper()
					if got := p.fan.holding(); got != want {
						t.Errorf("%s: acknowledgements wait: %v, want %v", when, got, want)
					}
				}
				time.Sleep(2 * p.fan.cfg.Linger)
				waits("during the handover", !alive)
				advance(state.HandoverFinish)
				waits("at its end", !alive)
				time.Sleep(p.fan.cfg.Linger)
				waits("a lease later", false)
			})
		})
	}
}
