package fleet

import (
	"fmt"
	"math/rand/v2"
	"net/url"
	"testing"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/routing/scheduler"
	"github.com/kvcluster/kvcluster/router/routing/upstream"
)

func pool(id api.ID, model, group string) api.Worker {
	return api.Worker{Instance: id, Model: model, Group: group, Listeners: map[string]api.Listener{"0": {Type: "mooncake"}}}
}

// fleetWith has an engine of model m for each stated pool.
func fleetWith(pools []api.Worker, stated ...api.ID) *Fleet {
	workers := pools
	for i, id := range stated {
		l := api.Listener{Registration: api.Registration{ServingURL: fmt.Sprint("http://e", i), Pool: id}}
		workers = append(workers, api.Worker{Instance: api.ID(fmt.Sprint("e", i)), Model: "m", Group: "g", Listeners: map[string]api.Listener{"0": l}})
	}
	return new(Fleet).Next(workers, "g", func(u *url.URL) *upstream.Engine { return &upstream.Engine{URL: u} })
}

func TestWhichEnginesUseAPool(t *testing.T) {
	a, b := pool("a", "m", "g"), pool("b", "m", "g")
	found := &api.RankScores{
		Table: api.NewRankTable([]api.RankID{{Instance: "a"}, {Instance: "b"}}),
		Runs:  []api.Run{{End: 1, Tiers: api.Tiers{CPU: 1, Disk: 1}}, {First: 1, End: 2, Tiers: api.Tiers{Disk: 2}}},
	}
	for _, c := range []struct {
		name    string
		pools   []api.Worker
		stated  []api.ID
		want    string // 1 is a, 2 is b, and ? a presumption
		unknown int
	}{
		{"no pool", nil, []api.ID{"", "a"}, "00", 0},
		{"the only pool", []api.Worker{a}, []api.ID{"", ""}, "1?1?", 0},
		{"one engine declines", []api.Worker{a}, []api.ID{"", api.NoPool}, "1?0", 0},
		{"one engine names it", []api.Worker{a}, []api.ID{"", "a"}, "01", 0},
		{"one engine names a pool that is gone", []api.Worker{a}, []api.ID{"", "b"}, "00", 0},
		{"two pools", []api.Worker{a, b}, []api.ID{"b", "a", ""}, "210", 0},
		{"two pools that no engine names", []api.Worker{a, b}, []api.ID{"", ""}, "00", 2},
		{"another model's pool", []api.Worker{pool("a", "other", "g")}, []api.ID{"", "a"}, "00", 0},
		{"another group's pool", []api.Worker{pool("a", "m", "other")}, []api.ID{"", "a"}, "00", 0},
		{"a pool for each model", []api.Worker{pool("a", "other", "g"), b}, []api.ID{""}, "2?", 0},
	} {
		f := fleetWith(c.pools, c.stated...)
		got := ""
		for _, target := range f.All {
			got += fmt.Sprint(f.Scores("m", found).InPool(target))
			if target.Pool == scheduler.PoolPresumed {
				got += "?"
			}
		}
		if got != c.want || f.PoolUnknown != c.unknown {
			t.Errorf("%s: got %s with %d unknown, want %s with %d", c.name, got, f.PoolUnknown, c.want, c.unknown)
		}
	}
}

// The oracle values a prompt token by token. Pools share runs with engines, and c has no users.
func TestEnginesContinueInTheirPools(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	stated := []api.ID{"a", "b", api.NoPool, "a", "b"}
	f := fleetWith([]api.Worker{pool("a", "m", "g"), pool("b", "m", "g"), pool("c", "m", "g")}, stated...)
	for range 500 {
		ids := []api.RankID{{Instance: "a"}, {Instance: "b"}, {Instance: "c"}, {Instance: "e0"}, {Instance: "e1"}, {Instance: "e2"}, {Instance: "e3"}}
		random.Shuffle(len(ids), func(i, j int) { ids[i], ids[j] = ids[j], ids[i] })
		found := &api.RankScores{Table: api.NewRankTable(ids)}
		held := map[api.ID]api.Tiers{}
		for first, end := 0, 0; end < len(ids); first = end {
			end = min(first+1+random.IntN(2), len(ids))
			run := api.Run{First: first, End: end}
			run.GPU = 10 * random.Uint64N(2)
			run.CPU = run.GPU + 10*random.Uint64N(3)
			run.Disk = run.CPU + 10*random.Uint64N(2)
			for _, id := range ids[first:end] {
				held[id.Instance] = run.Tiers
			}
			if run.Disk > 0 {
				found.Runs = append(found.Runs, run)
			}
		}
		scores := f.Scores("m", found)
		credits := scores.Credits(nil)
		together := scores.PoolCredits(nil)
		best, holders := 0, 0
		for i, target := range f.All {
			own, pooled := held[api.ID(target.Worker)], held[stated[i]]
			tenths := int32(0)
			for token := range max(own.Disk, pooled.Disk) {
				switch {
				case token < own.GPU:
					tenths += 10
				case token < own.CPU || token < pooled.CPU:
					tenths += 8
				default:
					tenths += 3
				}
			}
			if got := max(credits[i].Cached, together[i].Cached); got != tenths/10 {
				t.Fatalf("%+v and the pool's %+v are worth %d, want %d", own, pooled, got, tenths/10)
			}
			if got := credits[i].Held; got != int32(own.Disk) {
				t.Fatalf("%+v has %d tokens in any tier", own, got)
			}
			best = max(best, int(own.Disk), int(pooled.Disk))
			if own.Disk >= 20 {
				holders++
			}
		}
		if scores.Best() != best || scores.Holders(20) != holders {
			t.Fatalf("best %d and %d holders, want %d and %d: %+v", scores.Best(), scores.Holders(20), best, holders, held)
		}
	}
}

func TestOnlyAPoolWithTheWholePrefixIsAssumedToHoldMore(t *testing.T) {
	f := fleetWith([]api.Worker{pool("a", "m", "g"), pool("b", "m", "g")}, "a", "b")
	scores := f.Scores("m", &api.RankScores{
		Table: api.NewRankTable([]api.RankID{{Instance: "a"}, {Instance: "b"}}),
		Runs:  []api.Run{{End: 1, Tiers: api.Tiers{CPU: 100, Disk: 100}}, {First: 1, End: 2, Tiers: api.Tiers{CPU: 90, Disk: 90}}},
	})
	estimated := scores.Beyond(100, 150)
	if got := fmt.Sprint(estimated.InPool(f.All[0]), estimated.InPool(f.All[1]), scores.InPool(f.All[0])); got != "150 90 100" {
		t.Error(got)
	}
}
