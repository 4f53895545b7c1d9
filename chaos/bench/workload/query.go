package workload

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"runtime"
	"slices"
	"strconv"
	"sync"

	"github.com/zeebo/xxh3"
	"golang.org/x/sync/errgroup"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/mock/mockengine"
	"github.com/kvcluster/kvcluster/chaos/model"
	"github.com/kvcluster/kvcluster/router/api"
)

// Events holds each engine's events for the reference model.
type Events [][]model.Event

// Append implements mockengine.Sink. The benchmark's engines only store and remove.
func (m Events) Append(r mockengine.Record) {
	e := model.Event{Tier: int(r.Tier), HasParent: r.HasParent, Parent: r.Parent, Engines: slices.Clone(r.Engines), Locals: slices.Clone(r.Locals)}
	switch r.Kind {
	case mockengine.RecordStored:
		e.Kind = model.Stored
	case mockengine.RecordRemoved:
		e.Kind = model.Removed
	default:
		return
	}
	m[r.Publisher] = append(m[r.Publisher], e)
}

// Query is a request and its expected scores.
type Query struct {
	Tokens []uint32
	Body   json.RawMessage
	Want   map[string]int // matched tokens by instance, if above 0
}

// Queries returns the queries for prompts. Engines are modelled a few at a time, because the model
// takes hundreds of bytes for every block that it has seen.
func (m Events) Queries(prompts [][]uint32, engines []Engine) []Query {
	blockSize := engines[0].BlockSize
	out, locals := make([]Query, len(prompts)), make([][]uint64, len(prompts))
	for i, tokens := range prompts {
		body := bench.Must(json.Marshal(map[string]any{"model_name": Model, "token_ids": tokens}))
		out[i], locals[i] = Query{tokens, body, map[string]int{}}, model.LocalHashes(tokens, blockSize, "", "")
	}
	var mu sync.Mutex
	var group errgroup.Group
	group.SetLimit(runtime.GOMAXPROCS(0))
	for k, engine := range engines {
		group.Go(func() error {
			cache, instance := model.New[int](model.Config{}), strconv.FormatUint(engine.Instance, 10)
			for _, e := range m[k] {
				cache.Apply(0, e)
			}
			for i := range out {
				if held := cache.Held(0, locals[i]); held > 0 {
					mu.Lock()
					out[i].Want[instance] = held * blockSize
					mu.Unlock()
				}
			}
			return nil
		})
	}
	bench.Check(group.Wait())
	return out
}

// Check compares a response with the model and returns a digest of its scores.
func (q *Query) Check(r Response) (digest uint64, err error) {
	got, err := r.Matched()
	for instance, matched := range got {
		digest += xxh3.HashStringSeed(instance, uint64(matched))
	}
	return digest, cmp.Or(err, Compare(got, q.Want))
}

// CheckBest compares a response that is limited to k workers with the model. Ties may go either way.
func (q *Query) CheckBest(instances map[string]api.Score, k int) error {
	var got []int
	for instance, score := range instances {
		if int(score.Longest) != q.Want[instance] {
			return fmt.Errorf("%w: instance %s scores %d, the model says %d", bench.ErrWrongAnswers, instance, score.Longest, q.Want[instance])
		}
		got = append(got, int(score.Longest))
	}
	slices.Sort(got)
	want := slices.Sorted(maps.Values(q.Want))
	if want = want[max(0, len(want)-k):]; !slices.Equal(got, want) {
		return fmt.Errorf("%w: the best scores are %v, the model says %v", bench.ErrWrongAnswers, got, want)
	}
	return nil
}

// Response holds the fields of a query response that benchmarks check. Its scores are decoded on demand.
type Response struct {
	Instances      json.RawMessage
	Partial, Stale bool
	Missing        []string
}

// Matched returns the matched tokens by worker.
func (r *Response) Matched() (map[string]int, error) {
	var scores map[string]struct {
		Matched int `json:"longest_matched"`
	}
	err := json.Unmarshal(r.Instances, &scores)
	matched := make(map[string]int, len(scores))
	for worker, score := range scores {
		matched[worker] = score.Matched
	}
	return matched, err
}

// Compare returns an error unless both have the same matched tokens for every worker.
func Compare(got, want map[string]int) error {
	for _, workers := range []map[string]int{got, want} {
		for worker := range workers {
			if got[worker] != want[worker] {
				return fmt.Errorf("%w: worker %s scores %d, expected %d", bench.ErrWrongAnswers, worker, got[worker], want[worker])
			}
		}
	}
	return nil
}
