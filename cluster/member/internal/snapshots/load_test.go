package snapshots

import (
	"testing"

	"github.com/kvcluster/kvcluster/cluster/internal/buffers"
	"github.com/kvcluster/kvcluster/cluster/snapshot"
)

func TestLoadedSlotsLeaveMemoryForTranslators(t *testing.T) {
	slots := []snapshot.Kept{{Blocks: 100}, {Blocks: 100}, {Blocks: 100}, {Blocks: 100}, {}}
	const all = 400 * buffers.Translated // the index takes as much
	for _, c := range []struct{ owners, free, omitted int }{{1, all, 0}, {1, all - 1, 1}, {1, 0, 2}, {2, all / 2, 0}, {1, -all, 4}} {
		if got := withoutTranslators(slots, c.owners, all, int64(c.free)); len(got) != c.omitted {
			t.Errorf("%+v: %d slots are omitted", c, len(got))
		}
	}
}
