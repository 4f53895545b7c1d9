package send

import (
	"maps"
	"math/rand/v2"
	"testing"

	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/indexer"
)

func TestSlotSetsMatchAMapAndNeverChange(t *testing.T) {
	type model = map[wire.SlotIncarnation]slotEntry
	rng := rand.New(rand.NewPCG(1, 2))
	sets := []slotSet{{}}
	models := []model{{}}
	for i := range 500 {
		set := sets[i].successor()
		want := maps.Clone(models[i])
		for range rng.IntN(5) {
			name := wire.SlotIncarnation{Group: indexer.GroupID(rng.IntN(3)), Slot: indexer.Slot(rng.IntN(4) * 50)}
			delete(want, name)
			if rng.IntN(2) == 0 {
				want[name] = slotEntry{slot: &slot{name: name}, retired: rng.IntN(3) == 0}
			}
			set.edit(name.Group, name.Slot, want[name])
		}
		sets = append(sets, set)
		models = append(models, want)
	}
	for i, set := range sets {
		got := model{}
		for e := range set.all {
			got[e.slot.name] = set.entry(e.slot.name.Group, e.slot.name.Slot)
		}
		live := 0
		for range set.own {
			live++
		}
		if !maps.Equal(got, models[i]) || live != set.live {
			t.Fatalf("set %d: %v, want %v; %d of %d live slots are counted", i, got, models[i], set.live, live)
		}
	}
}
