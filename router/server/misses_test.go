package server

import (
	"encoding/json"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/api"
)

// missesAfter returns the figures of the queries that play sends. The model has four engines and a pool.
func missesAfter(t *testing.T, play func(f *fixture)) (m api.ModelMisses) {
	synctest.Test(t, func(t *testing.T) {
		f := setup(t, Config{})
		for _, worker := range []string{"a", "b", "c", "d"} {
			f.register(worker, 0)
		}
		f.mustPost("/register", `{"instance_id":"pool","endpoint":"tcp://h:1","model_name":"m","block_size":4,"pool_parts":1}`, 201)
		var running sync.WaitGroup
		running.Go(func() { f.router.misses.Run(t.Context()) })
		t.Cleanup(running.Wait) // before the router closes
		play(f)
		time.Sleep(11 * time.Second)
		var all api.Misses
		if err := json.Unmarshal([]byte(f.get("/misses").body), &all); err != nil {
			t.Fatal(err)
		}
		if len(all.Models) > 0 {
			m = all.Models[0]
		}
	})
	return m
}

func (f *fixture) queryTenBlocks(fields string, header ...string) {
	f.t.Helper()
	body := `{"model_name":"m","block_hashes":[1,2,3,4,5,6,7,8,9,10]` + fields + `}`
	if got := f.do("POST", "/query_by_hash", "application/json", body, append([]string{api.TailHeader, "0"}, header...)...); got.status != 200 {
		f.t.Fatalf("%s: %d %s", body, got.status, got.body)
	}
}

func TestMissesByTier(t *testing.T) {
	all := api.Outcomes{Device: 0.1, Host: 0.2, Disk: 0.3, Pool: 0.2, New: 0.2}
	for name, c := range map[string]struct {
		fields string
		header []string
		want   api.Outcomes
	}{
		"every tier": {want: all},
		"top_k":      {fields: `,"top_k":4`, want: all},
		"candidates": {fields: `,"candidates":["a","b"]`, want: api.Outcomes{Device: 0.1, Host: 0.2, New: 0.7}},
		"held before": {
			fields: `,"candidates":[]`, header: []string{api.HeldBeforeHeader, "2,2,3,5"},
			want: api.Outcomes{Device: 0.2, Disk: 0.1, Pool: 0.2, New: 0.5},
		},
		"a beginning, held before": {
			header: []string{api.HeldBeforeHeader, "2,2,2,2", api.WholePromptHeader, "0/20"},
			want:   api.Outcomes{Device: 0.1, New: 0.9},
		},
		"nothing held before":          {header: []string{api.HeldBeforeHeader, "0,0,0,0"}, want: api.Outcomes{New: 1}},
		"more held than sent":          {header: []string{api.HeldBeforeHeader, "99,99,99,99"}, want: api.Outcomes{Device: 1}},
		"tiers that shrink":            {header: []string{api.HeldBeforeHeader, "2,1,1,1"}, want: all},
		"five tiers":                   {header: []string{api.HeldBeforeHeader, "1,1,1,1,1"}, want: all},
		"a lower bound":                {header: []string{api.LowerBoundHeader, "1"}, want: api.Outcomes{Device: 0.1, Host: 0.2, Disk: 0.3, Pool: 0.2, Unknown: 0.2}},
		"uncounted":                    {header: []string{api.UncountedHeader, "1"}},
		"a beginning that is not held": {header: []string{api.WholePromptHeader, "15/20"}},
	} {
		t.Run(name, func(t *testing.T) {
			m := missesAfter(t, func(f *fixture) {
				f.fake.hold("a", 0, indexer.Device, 0, 1)
				f.fake.hold("b", 0, indexer.Host, 0, 1, 2, 3)
				f.fake.hold("c", 0, indexer.Disk, 0, 1, 2, 3, 4, 5, 6)
				f.fake.hold("pool", 0, indexer.Host, 0, 1, 2, 3, 4, 5, 6, 7, 8)
				f.queryTenBlocks(c.fields, c.header...)
			})
			if m.Outcomes != c.want {
				t.Errorf("got %+v, want %+v", m.Outcomes, c.want)
			}
		})
	}
}

func TestMissesCountTheWholePrompt(t *testing.T) {
	m := missesAfter(t, func(f *fixture) {
		f.fake.hold("a", 0, indexer.Device, 0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10)
		f.queryTenBlocks("", api.WholePromptHeader, "15/20")
	})
	if m.PromptTokens != 80 || m.Outcomes != (api.Outcomes{Device: 0.75, New: 0.25}) {
		t.Errorf("%+v", m)
	}
}

func TestMissesCountTheTailOfAQueryByHashes(t *testing.T) {
	for tail, want := range map[string]uint64{"0": 8, "3": 11, "": 10, "x": 10, "4000": 11} {
		m := missesAfter(t, func(f *fixture) {
			f.do("POST", "/query_by_hash", "application/json", `{"model_name":"m","block_hashes":[1,2]}`, api.TailHeader, tail)
		})
		if m.PromptTokens != want {
			t.Errorf("two blocks and the tail %q count as %d tokens, want %d", tail, m.PromptTokens, want)
		}
	}
}

func TestUncountedQueriesLeaveTheMatchShare(t *testing.T) {
	missesAfter(t, func(f *fixture) {
		f.queryTenBlocks("", api.UncountedHeader, "1")
		f.queryTenBlocks("", api.LowerBoundHeader, "1")
		if got := f.router.matches.Totals(); got != (api.Matches{}) {
			t.Errorf("%+v", got)
		}
	})
}

// An ingest node that does not respond leaves its ranks out of the list of streams.
func TestCapacityOutlastsASilentIngestNode(t *testing.T) {
	for _, silent := range []bool{true, false} {
		m := missesAfter(t, func(f *fixture) {
			for _, worker := range []string{"a", "b", "c", "d", "pool"} {
				f.fake.stream(worker, 0).Held[indexer.Device] = 10
			}
			f.queryTenBlocks("")
			time.Sleep(2500 * time.Millisecond)
			f.fake.mu.Lock()
			defer f.fake.mu.Unlock()
			f.fake.streams[streamKey{"a", 0}].Held[indexer.Device] = 0
			if silent {
				delete(f.fake.streams, streamKey{"a", 0})
			}
		})
		if want := map[bool]uint64{true: 200, false: 160}[silent]; m.CachedTokens != want {
			t.Errorf("silent %v: %d cached tokens, want %d", silent, m.CachedTokens, want)
		}
	}
}

func TestEmptiedCachesAreNamedInTheAdvice(t *testing.T) {
	for _, c := range []struct {
		worker string
		resets uint64
		state  StreamState
		lost   bool
	}{
		{"pool", 0, StreamActive, true}, {"pool", 0, StreamBuffering, false},
		{"a", 1, StreamActive, true}, {"a", 0, StreamActive, false},
	} {
		m := missesAfter(t, func(f *fixture) {
			f.fake.stream(c.worker, 0).Held[indexer.Device] = 10
			f.queryTenBlocks("", api.HeldBeforeHeader, "10,10,10,10")
			time.Sleep(20 * time.Second)
			f.fake.mu.Lock()
			s := f.fake.streams[streamKey{c.worker, 0}]
			s.Held[indexer.Device] = 0
			s.Resets = c.resets
			s.State = c.state
			f.fake.mu.Unlock()
			f.queryTenBlocks("")
		})
		if strings.Contains(m.Advice, "reset their caches") != c.lost {
			t.Errorf("%+v: %s", c, m.Advice)
		}
	}
}

func TestMissesOfOtherCandidatesAreUnknown(t *testing.T) {
	m := missesAfter(t, func(f *fixture) {
		f.queryTenBlocks(`,"candidates":["a"]`)
		f.fake.hold("a", 0, indexer.Device, 0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10)
		time.Sleep(time.Second)
		f.queryTenBlocks(`,"candidates":["b"]`)
	})
	if m.Outcomes != (api.Outcomes{New: 0.5, Unknown: 0.5}) || !strings.Contains(m.Advice, "candidates") {
		t.Errorf("%+v", m)
	}
}

func TestLateQueryIsNoChangeOfCandidates(t *testing.T) {
	m := missesAfter(t, func(f *fixture) {
		f.queryTenBlocks("")
		f.fake.hold("a", 0, indexer.Device, 0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10)
		time.Sleep(20 * time.Second)
		f.queryTenBlocks(`,"candidates":[]`, api.HeldBeforeHeader, "4,4,4,4")
		if got := f.router.matches.Totals().MatchedBlocks; got != 4 {
			t.Errorf("%d matched blocks", got)
		}
	})
	if m.Outcomes != (api.Outcomes{Device: 0.2, Evicted: 0.3, New: 0.5}) {
		t.Errorf("%+v", m)
	}
}

func TestRepeatedPromptIsEvictedOnlyAsFarAsAWorkerHeldIt(t *testing.T) {
	m := missesAfter(t, func(f *fixture) {
		f.queryTenBlocks("")
		time.Sleep(3 * time.Second)
		f.fake.hold("pool", 0, indexer.Host, 0, 1, 2, 3, 4)
		time.Sleep(20 * time.Second)
		f.queryTenBlocks("", api.HeldBeforeHeader, "0,0,0,0")
		if got := f.router.matches.Totals().Queries; got != 2 {
			t.Errorf("%d queries have counted", got)
		}
	})
	if m.Outcomes != (api.Outcomes{Evicted: 0.2, Unknown: 0.3, New: 0.5}) {
		t.Errorf("%+v", m)
	}
}

func FuzzHeldBefore(f *testing.F) {
	f.Add("1,2,3,4")
	f.Fuzz(func(t *testing.T, header string) {
		held, _ := api.ParseHeldBefore(header)
		if again, ok := api.ParseHeldBefore(held.String()); !ok || again != held {
			t.Errorf("%q gives %v, and then %v", header, held, again)
		}
	})
}

// A prompt gains a holder between two queries. That shows a routing loss only if a query sees all holders.
func TestMissesCountHolders(t *testing.T) {
	for name, c := range map[string]struct {
		fields string
		lower  bool
		want   float64
	}{
		"all holders":            {want: 1},
		"below top_k":            {fields: `,"top_k":3`, want: 1},
		"cut by top_k":           {fields: `,"top_k":1`},
		"candidates":             {fields: `,"candidates":["a","b"]`},
		"loaded from lower tier": {lower: true},
	} {
		t.Run(name, func(t *testing.T) {
			m := missesAfter(t, func(f *fixture) {
				if c.lower {
					f.fake.hold("pool", 0, indexer.Host, 0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10)
				}
				for _, worker := range []string{"a", "b"} {
					f.fake.hold(worker, 0, indexer.Device, 0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10)
					f.queryTenBlocks(c.fields)
					time.Sleep(time.Second)
				}
			})
			if m.OtherWorker != c.want || m.Outcomes.Device != 1 {
				t.Errorf("%+v", m)
			}
		})
	}
}
