package search

import (
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
)

// A large top costs more than the RPC that carries it, and nearly every reading differs from the previous one.
func TestYoungTopIsNotRenewed(t *testing.T) {
	inBubble(t, func(t *testing.T) *rig {
		r := followingRig(t)
		const length = time.Second
		const first, conversations = 100, int(length / queryGap)
		for i := range conversations {
			r.hold(1, 0, indexer.Device, prompt(0, first+i))
		}
		r.traffic(2*topLifetime, newConversations())
		received := map[*top]bool{}
		for i := range conversations {
			time.Sleep(queryGap)
			if got := r.ask(t.Context(), "a", readOf(prompt(0, first+i))); got.rpcs == 0 || len(got.Rows) != wideSlots {
				t.Errorf("a conversation at c and d: %+v", got)
			}
			followed, _ := r.nodes["a"].s.tops.followed.Load(topKey{group: 1})
			for _, owner := range []string{"c", "d"} {
				received[followed.(*followedTops).of(r.nodes["a"].s.peer(owner))] = true
			}
		}
		if most := int(length / (topRenewal - topInterval)); len(received) > most {
			t.Errorf("%d tops of one replica set in a second, want at most %d", len(received), most)
		}
		return r.rig
	})
}
