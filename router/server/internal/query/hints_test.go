package query

import (
	"maps"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// A child before its parent, an orphan, an unknown tier and a failed group.
const sampleDump = `{"org/m:v1:eu":{"events":[
{"worker_id":7,"storage_tier":"host_pinned","event":{"dp_rank":1,"data":{"stored":{"parent_hash":12,"blocks":[{"block_hash":13,"tokens_hash":3}]}}}},
{"worker_id":7,"event":{"dp_rank":1,"data":{"stored":{"parent_hash":99,"blocks":[{"block_hash":99,"tokens_hash":9}]}}}},
{"worker_id":7,"storage_tier":"tape","event":{"dp_rank":1,"data":{"stored":{"blocks":[{"block_hash":5,"tokens_hash":5}]}}}},
{"worker_id":7,"event":{"dp_rank":1,"data":{"stored":{"parent_hash":null,"blocks":[{"block_hash":11,"tokens_hash":1},{"block_hash":12,"tokens_hash":2}]}}}}
],"block_size":16},"x:y":{"error":"closed"}}`

func TestReadPeerDump(t *testing.T) {
	d, err := ReadPeerDump(strings.NewReader(sampleDump), 4)
	if err != nil {
		t.Fatal(err)
	}
	path, r := blockhash.AppendSequence(nil, []uint64{1, 2, 3}), d.Ranks[RankID{"7", 1}]
	want := map[uint64]indexer.TierMask{path[0]: indexer.Device.Mask(), path[1]: indexer.Device.Mask(), path[2]: indexer.Host.Mask()}
	if !maps.Equal(r.Held, want) || r.BlockSize != 16 || r.Group != (catalog.GroupKey{Model: "org/m:v1", RoutingGroup: "eu"}) || len(d.Failed) != 1 {
		t.Errorf("%+v of %+v", r, d)
	}
	if _, err := ReadPeerDump(strings.NewReader(sampleDump), 3); err == nil || !strings.Contains(err.Error(), "more than 3 blocks") {
		t.Errorf("past the limit: %v", err)
	}
	for n := range len(sampleDump) {
		if _, err := ReadPeerDump(strings.NewReader(sampleDump[:n]), 4); err == nil {
			t.Fatalf("accepted a dump truncated at byte %d", n)
		}
	}
}

func FuzzReadPeerDump(f *testing.F) {
	f.Add(sampleDump)
	f.Fuzz(func(t *testing.T, text string) {
		d, err := ReadPeerDump(strings.NewReader(text), 100)
		if err != nil {
			return
		}
		held := 0
		for _, r := range d.Ranks {
			held += len(r.Held)
		}
		if held > d.Blocks || d.Blocks > 100 {
			t.Errorf("%d held of %d blocks", held, d.Blocks)
		}
	})
}
