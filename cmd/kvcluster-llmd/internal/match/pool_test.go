package match

import (
	"maps"
	"slices"
	"testing"

	"github.com/kvcluster/kvcluster/router/api"
)

// nodeWithPools has the pools p and q, with 8 and 10 blocks. The engines at a and b hold 2 and 9.
func nodeWithPools(atA, atB api.ID) *node {
	n := &node{workers: []api.Worker{worker("x", "m", "http://10.0.0.1:8000"), worker("y", "m", "http://10.0.0.1:8001"), worker("p", "m", ""), worker("q", "m", "")}}
	for i, w := range n.workers {
		l := w.Listeners["0"]
		if i < 2 {
			l.Pool = []api.ID{atA, atB}[i]
		} else {
			l.Type = api.TypePool
		}
		w.Listeners["0"] = l
	}
	n.scores.Table = api.NewRankTable([]api.RankID{{Instance: "p"}, {Instance: "q"}, {Instance: "x"}, {Instance: "y"}})
	for i, tiers := range []api.Tiers{{CPU: 32, Disk: 32}, {CPU: 20, Disk: 40}, {GPU: 8, CPU: 8, Disk: 8}, {GPU: 36, CPU: 36, Disk: 36}} {
		n.scores.Runs = append(n.scores.Runs, api.Run{First: i, End: i + 1, Tiers: tiers})
	}
	return n
}

func TestEnginesContinueInThePoolThatTheyName(t *testing.T) {
	f := open(t, serve(t, nodeWithPools("p", "q")))
	result := f.match(request(50), a, b)
	want := []Match{{BlockSize: 4, Total: 12, GPU: 2, CPU: 8, Disk: 8, Pool: 8}, {BlockSize: 4, Total: 12, GPU: 9, CPU: 9, Disk: 10, Pool: 10}}
	if !slices.Equal(result.Matches, want) {
		t.Fatalf("got %+v, want %+v", result.Matches, want)
	}
	if m := want[0]; m.Weighted() != 2+4 || !maps.Equal(m.Tiers(), map[string]int{"gpu": 2, "pool": 8}) {
		t.Errorf("weighted %d, tiers %v", m.Weighted(), m.Tiers())
	}
	f.Routed(result, a)
	f.expect("cached_tokens_total", "", 32)
}

func TestPresumedPoolRanksEnginesButSkipsNoPrefill(t *testing.T) {
	n := nodeWithPools("", "")
	n.workers = n.workers[:3]
	got := open(t, serve(t, n)).match(request(50), a).Matches[0]
	if got.Weighted() != 2+4 || got.Cached() != 2 || !maps.Equal(got.Tiers(), map[string]int{"gpu": 2}) {
		t.Errorf("%+v", got)
	}
}

func TestPoolIsNotPresumed(t *testing.T) {
	for _, c := range []struct {
		name           string
		stated, second api.ID
		model          string
		pools          int
	}{
		{"there are two", "", "", "m", 2},
		{"only another engine names it", "", "p", "m", 1},
		{"the engine declines", api.NoPool, "", "m", 1},
		{"its pool is gone", "gone", "", "m", 1},
		{"its pool is another model's", "p", "", "other", 1},
		{"the only pool is another model's", "", "", "other", 1},
	} {
		n := nodeWithPools(c.stated, c.second)
		n.workers = n.workers[:2+c.pools]
		n.workers[2].Model = c.model
		got := open(t, serve(t, n)).match(request(50), a).Matches[0]
		if got != (Match{BlockSize: 4, Total: 12, GPU: 2, CPU: 2, Disk: 2}) {
			t.Errorf("%s: %+v", c.name, got)
		}
	}
}

// The index keeps the score of a dead master for a while, and a credit would skip remote prefills.
func TestPoolGivesNoCreditWhileItsMasterIsDead(t *testing.T) {
	n := nodeWithPools("p", "q")
	n.workers[2].Listeners["0"] = api.Listener{Status: "pending", LastError: "connection refused", Type: api.TypePool}
	got := open(t, serve(t, n)).match(request(50), a, b).Matches
	if got[0] != (Match{BlockSize: 4, Total: 12, GPU: 2, CPU: 2, Disk: 2}) || got[1].Pool != 10 {
		t.Errorf("got %+v", got)
	}
}
