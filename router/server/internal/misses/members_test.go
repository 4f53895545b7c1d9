package misses

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/kvcluster/kvcluster/shard/catalog"
)

// memberOf is a node of a cluster with so many members.
type memberOf struct {
	Node
	members int
}

func (n memberOf) Keepers() (self string, all []string) {
	for i := range n.members {
		all = append(all, fmt.Sprint("n", i))
	}
	return all[0], all
}

func TestKeeperGetsNoMoreSamplesFromMoreNodes(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 1))
	group := &catalog.Group{BlockSize: 16}
	for _, members := range []int{4, 8, 32, 64} {
		m := New(memberOf{members: members}, nil, nil, nil)
		for range 100 {
			hashes := make([]uint64, 500)
			for i := range hashes {
				hashes[i] = random.Uint64()
			}
			m.Observe(&Query{Group: group, Hashes: hashes, Partial: true})
		}
		if all := members * len(m.takeBatches(false)[0].samples); all > samplesPerKeeper || all < samplesPerKeeper/4 {
			t.Errorf("%d nodes send %d samples in a second", members, all)
		}
	}
}
