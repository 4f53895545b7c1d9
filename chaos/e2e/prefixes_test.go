package e2e

import (
	"fmt"
	"maps"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/event/encode"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

// storeHybrid adds a store of a Mamba model to the batch: the first blocks of a prompt, and the state after
// checkpoint blocks.
func (e *manualEngine) storeHybrid(prompt []uint32, blocks, checkpoint int, tier indexer.Tier) {
	for b := range blocks { // a longer event of a lower tier would be a chunk
		e.store(prompt, b, b+1, tier)
		e.pending[len(e.pending)-1].Group = 0
	}
	e.store(prompt, checkpoint-1, checkpoint, tier)
	state := &e.pending[len(e.pending)-1]
	state.Group = 1
	state.SpecKind = "mamba"
}

// rankResult is what a response says about one rank.
type rankResult struct {
	Tiers    api.Tiers
	Prefixes api.Prefixes
}

func byWorker(s *api.RankScores) map[api.ID]rankResult {
	out := map[api.ID]rankResult{}
	for i, run := range s.Runs {
		result := rankResult{Tiers: run.Tiers}
		if s.Prefixes != nil {
			result.Prefixes = s.Prefixes[i]
		}
		for _, rank := range s.Table.Ranks[run.First:run.End] {
			out[rank.Instance] = result
		}
	}
	return out
}

// awaitResults waits until a node gives the results as JSON and as compact scores.
func awaitResults(t *testing.T, url string, q client.Query, want map[api.ID]rankResult) {
	t.Helper()
	c, err := client.New(url, 10*time.Second)
	if err != nil {
		t.Fatal(err)
	}
	await(t, 30*time.Second, func() string {
		scores, err := c.Query(t.Context(), q)
		if err != nil {
			return err.Error()
		}
		compact, err := c.QueryRanks(t.Context(), q)
		if err != nil {
			return err.Error()
		}
		for encoding, s := range map[string]*api.RankScores{"JSON": scores.ByRank(), "compact": compact} {
			if got := byWorker(s); !maps.Equal(got, want) || s.Partial || s.Stale {
				return fmt.Sprintf("%s, %s, model %s: got %v (partial %v, stale %v), want %v", url, encoding, q.Model, got, s.Partial, s.Stale, want)
			}
		}
		return ""
	})
}

func TestContractOfPrefixes(t *testing.T) {
	for _, nodes := range []int{1, 3} {
		t.Run(fmt.Sprint(nodes, " nodes"), func(t *testing.T) {
			overlap(t, mostlyIdle)
			urls := startNodes(t, nodes, nil)
			sockets := newSockets(t)
			prompt := makePrompt(1, 0, 8, 4)
			run := func(model string, id int, store func(*manualEngine)) {
				e := newManualEngine(t, sockets, urls[0], model, id, func(e *manualEngine) { e.format = encode.VLLM031 })
				store(e)
				e.send()
			}
			run("plain", 1, func(e *manualEngine) { e.store(prompt, 0, 6, indexer.Device) })
			run("plain", 2, func(e *manualEngine) {
				e.store(prompt, 0, 6, indexer.Device)
				e.store(prompt, 0, 5, indexer.Host)
			})
			run("hybrid", 3, func(e *manualEngine) { e.storeHybrid(prompt, 6, 2, indexer.Device) })
			run("hybrid", 4, func(e *manualEngine) { // its checkpoint lies beyond the shared blocks
				e.storeHybrid(makePrompt(1, 1, 8, 4), 8, 8, indexer.Device)
			})
			run("hybrid", 5, func(e *manualEngine) {
				e.storeHybrid(prompt, 8, 2, indexer.Device)
				e.storeHybrid(prompt, 7, 7, indexer.Host)
			})

			const b = blockTokens
			for model, want := range map[string]map[api.ID]rankResult{
				"plain": {
					"1": {api.Tiers{GPU: 6 * b, CPU: 6 * b, Disk: 6 * b}, api.Prefixes{FullAttention: 6 * b}},
					"2": {api.Tiers{GPU: 6 * b, CPU: 6 * b, Disk: 6 * b}, api.Prefixes{FullAttention: 6 * b, CPU: 5 * b}},
				},
				"hybrid": {
					"3": {api.Tiers{GPU: 2 * b, CPU: 2 * b, Disk: 2 * b}, api.Prefixes{FullAttention: 6 * b}},
					"4": {api.Tiers{}, api.Prefixes{FullAttention: 4 * b}},
					"5": {api.Tiers{GPU: 2 * b, CPU: 7 * b, Disk: 7 * b}, api.Prefixes{FullAttention: 8 * b, CPU: 7 * b}},
				},
			} {
				scored := withScores(want)
				for id, result := range scored {
					scored[id] = rankResult{Tiers: result.Tiers}
				}
				for _, url := range urls {
					awaitResults(t, url, client.Query{Model: model, Tokens: prompt, Prefixes: true}, want)
					awaitResults(t, url, client.Query{Model: model, Tokens: prompt}, scored)
					awaitResults(t, url, client.Query{Model: model, Tokens: prompt, Prefixes: true, TopK: 2}, withScores(want))
				}
			}
		})
	}
}

func withScores(results map[api.ID]rankResult) map[api.ID]rankResult {
	results = maps.Clone(results)
	maps.DeleteFunc(results, func(_ api.ID, r rankResult) bool { return r.Tiers == api.Tiers{} })
	return results
}
