package policy

import (
	"math/rand/v2"
	"slices"
	"testing"
)

// The oracle is an engine that evicts when it loads. A refused request must leave no trace.
func TestSetFollowsAnEngine(t *testing.T) {
	for seed := range uint64(50) {
		random := rand.New(rand.NewPCG(seed, 1))
		slots := 1 + random.IntN(5)
		var set AdapterSet
		var loaded, running []uint64 // the least recently used first
		busy := func(key uint64) bool { return slices.Contains(running, key) }
		for step := range 300 {
			key := 1 + random.Uint64N(8)
			idle := slices.IndexFunc(loaded, func(key uint64) bool { return !busy(key) })
			want := AdapterFits
			if slices.Contains(loaded, key) {
				want = AdapterReady
			} else if len(loaded) == slots && idle < 0 {
				want = AdapterBlocked
			} else if len(loaded) == slots {
				want = AdapterEvicts
			}
			if got := set.State(key, AdapterSlots{Total: slots}, false); got != want {
				t.Fatalf("seed %d, step %d: adapter %d is in state %d, want %d", seed, step, key, got, want)
			}
			switch action := random.IntN(5); {
			case action == 0:
				set.Begin(key)
				set.End(key)
			case action < 3 && len(running) > 0:
				i := random.IntN(len(running))
				key = running[i]
				running = slices.Delete(running, i, i+1)
				loaded = append(slices.DeleteFunc(loaded, func(k uint64) bool { return k == key }), key)
				set.Use(key)
				set.End(key)
			case want != AdapterBlocked:
				if want != AdapterReady {
					if len(loaded) == slots {
						loaded = slices.Delete(loaded, idle, idle+1)
					}
					loaded = append(loaded, key)
				}
				running = append(running, key)
				set.Begin(key)
			}
		}
	}
}

func TestFreeSlotIsKnownOnlyFromTheEngine(t *testing.T) {
	var set AdapterSet
	set.Use(1)
	if got := set.State(2, AdapterSlots{}, false); got != AdapterAbsent {
		t.Errorf("without a number of slots, another adapter is in state %d", got)
	}
}

func TestSetIsBoundedAndKeepsRequestsInFlight(t *testing.T) {
	var set AdapterSet
	set.Begin(1)
	for key := range uint64(10 * maxIdleAdapters) {
		set.Use(2 + key)
	}
	if len(set.entries) != maxIdleAdapters+1 || set.State(1, AdapterSlots{}, false) != AdapterReady {
		t.Errorf("%d entries, and the one in flight is in state %d", len(set.entries), set.State(1, AdapterSlots{}, false))
	}
	set.Forget()
	if set.End(1); len(set.entries) != 0 || set.busy != 0 {
		t.Errorf("%+v remains", set)
	}
}

func TestBaseModelKeepsASlotUnlessRunningAdaptersNeedIt(t *testing.T) {
	var set AdapterSet
	slots := AdapterSlots{Total: 3, Base: true}
	for key := range uint64(3) {
		set.Use(1 + key)
	}
	set.Begin(2)
	set.Begin(3)
	if got := set.State(1, slots, false); got != AdapterEvicts {
		t.Errorf("beside two running adapters, the third is in state %d", got)
	}
	set.Begin(1)
	if got := [2]AdapterState{set.State(1, slots, false), set.State(4, slots, false)}; got != [2]AdapterState{AdapterReady, AdapterBlocked} {
		t.Errorf("with three running adapters, one of them and a fourth are in the states %d", got)
	}
}
