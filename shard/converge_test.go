package shard

import (
	"fmt"
	"reflect"
	"slices"
	"testing"

	"pgregory.net/rapid"
)

// converge applies steps until none is left, and returns the placement and the number of moves. It checks that
// balancing never makes the fullest member fuller.
func converge(t *rapid.T, cfg PlaceConfig, ms []Member, now Placement) (Placement, int) {
	moves := 0
	for {
		next := place(t, cfg, ms, &now)
		if reflect.DeepEqual(next, now) {
			return now, moves
		}
		fixed := cfg
		fixed.Fixed = true
		repaired := place(t, fixed, ms, &now)
		if was, is := now.Balance(cfg.Weights, ms), next.Balance(cfg.Weights, ms); ms[0].Zone == "" && reflect.DeepEqual(repaired, now) && is > was+1e-9 {
			t.Fatalf("the fullest member had %g times its share and has %g", was, is)
		}
		moves += countMoves(now, next)
		now = next
		if most := 2 * int(cfg.Partitions) * min(cfg.Replicas, len(ms)); moves > most {
			t.Fatalf("%d copies were made, no more than %d expected", moves, most)
		}
	}
}

// For any members, weights, zones and partition weights, steps converge after each join and leave. Owners are
// then distinct and in different zones where possible, and loads are even. A join moves about as many replicas as
// the new member should have. A leave moves as many as the old member had, plus some if the only members that
// could take them already had their share.
func TestStepsConverge(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		cfg := PlaceConfig{
			Partitions: uint32(rapid.SampledFrom([]int{4, 5, 8, 16, 31, 64, 128, 512}).Draw(t, "partitions")),
			Replicas:   rapid.IntRange(1, 3).Draw(t, "replicas"),
			MaxMoves:   rapid.IntRange(1, 40).Draw(t, "most"),
		}
		if rapid.Bool().Draw(t, "measured") {
			for range cfg.Partitions {
				cfg.Weights = append(cfg.Weights, float64(rapid.IntRange(1, 20).Draw(t, "blocks")))
			}
		}
		zones := rapid.IntRange(0, 3).Draw(t, "zones")
		var ms []Member
		var now Placement
		for i := range 12 {
			var changed Member
			leaves := len(ms) > 1 && rapid.IntRange(0, 2).Draw(t, "leaves") == 0
			if leaves {
				at := rapid.IntRange(0, len(ms)-1).Draw(t, "member")
				changed = ms[at]
				ms = slices.Delete(ms, at, at+1)
			} else {
				changed = Member{Name: fmt.Sprint("n", i), Weight: float64(rapid.IntRange(1, 4).Draw(t, "weight"))}
				if zones > 0 {
					changed.Zone = fmt.Sprint("z", rapid.IntRange(1, zones).Draw(t, "zone"))
				}
				ms = append(ms, changed)
			}
			before := now
			var moves int
			now, moves = converge(t, cfg, ms, now)
			checkOwners(t, cfg, ms, now)
			if end := cfg; end.MaxMoves > 0 {
				end.MaxMoves = 0
				if again := place(t, end, ms, &now); !reflect.DeepEqual(now, again) {
					t.Fatal("at rest, and yet not the end")
				}
			}
			if zones > 0 {
				continue
			}
			checkBalance(t, cfg, ms, now, 0.10)
			if cfg.Weights != nil || before.Owners == nil {
				continue
			}
			all := float64(int(cfg.Partitions) * len(now.Owners[0]))
			ideal := sharesOf(ms, all, float64(cfg.Partitions))[changed.Name]
			for _, owners := range before.Owners {
				if leaves && slices.Contains(owners, changed.Name) {
					ideal++
				}
			}
			if float64(moves) > ideal+all/8+3 {
				t.Fatalf("%+v, leaves %v: %d copies were made, ideal %.1f", changed, leaves, moves, ideal)
			}
		}
	})
}
