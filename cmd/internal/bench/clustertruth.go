package bench

import (
	"encoding/json"
	"fmt"
	"runtime"
	"slices"
	"strconv"
	"sync"

	"github.com/zeebo/xxh3"
	"golang.org/x/sync/errgroup"

	"github.com/kvcluster/kvcluster/chaos/mockengine"
	"github.com/kvcluster/kvcluster/chaos/model"
)

// engineEvents has what each mock engine published, for the reference model.
type engineEvents [][]model.Event

// Append implements mockengine.Sink. The benchmark's engines only store and remove.
func (m engineEvents) Append(r mockengine.Record) {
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

// clusterQuery is a request body and the right answer.
type clusterQuery struct {
	tokens []uint32
	body   json.RawMessage
	want   map[string]int // matched tokens by instance, if above 0
}

// queries returns the queries for prompts. Engines are modelled a few at a time, because the model
// takes hundreds of bytes for every block that it has seen.
func (m engineEvents) queries(prompts [][]uint32, engines []tapedEngine) ([]clusterQuery, error) {
	blockSize := engines[0].BlockSize
	out, locals := make([]clusterQuery, len(prompts)), make([][]uint64, len(prompts))
	for i, tokens := range prompts {
		body, err := json.Marshal(map[string]any{"model_name": clusterModel, "token_ids": tokens})
		if err != nil {
			return nil, err
		}
		out[i], locals[i] = clusterQuery{tokens, body, map[string]int{}}, model.LocalHashes(tokens, blockSize, "", "")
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
					out[i].want[instance] = held * blockSize
					mu.Unlock()
				}
			}
			return nil
		})
	}
	return out, group.Wait()
}

// check compares the instances of a response with the model and returns a digest of their scores.
func (q *clusterQuery) check(instances json.RawMessage) (digest uint64, err error) {
	var got map[string]struct {
		Matched int `json:"longest_matched"`
	}
	if err := json.Unmarshal(instances, &got); err != nil {
		return 0, err
	}
	for instance := range q.want {
		if _, ok := got[instance]; !ok {
			return 0, fmt.Errorf("%w: instance %s is missing", ErrWrongAnswers, instance)
		}
	}
	for instance, score := range got {
		if score.Matched != q.want[instance] {
			return 0, fmt.Errorf("%w: instance %s scores %d, the model says %d", ErrWrongAnswers, instance, score.Matched, q.want[instance])
		}
		digest += xxh3.HashStringSeed(instance, uint64(score.Matched))
	}
	return digest, nil
}
