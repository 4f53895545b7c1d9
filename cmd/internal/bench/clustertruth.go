package bench

import (
	"encoding/json"
	"fmt"
	"slices"
	"strconv"

	"github.com/kvcluster/kvcluster/chaos/mockengine"
	"github.com/kvcluster/kvcluster/chaos/model"
)

// engineModels feeds what each mock engine publishes to a reference model of its own.
type engineModels []*model.Model[int]

func newEngineModels(engines int) (m engineModels) {
	for range engines {
		m = append(m, model.New[int](model.Config{}))
	}
	return m
}

// Append implements mockengine.Sink. The benchmark's engines only store and remove.
func (m engineModels) Append(r mockengine.Record) {
	e := model.Event{Tier: int(r.Tier), HasParent: r.HasParent, Parent: r.Parent, Engines: slices.Clone(r.Engines), Locals: slices.Clone(r.Locals)}
	switch r.Kind {
	case mockengine.RecordStored:
		e.Kind = model.Stored
	case mockengine.RecordRemoved:
		e.Kind = model.Removed
	default:
		return
	}
	m[r.Publisher].Apply(0, e)
}

// clusterQuery is a request body and the right answer.
type clusterQuery struct {
	body json.RawMessage
	want map[string]int // matched tokens by instance, if above 0
}

func (m engineModels) query(tokens []uint32, engines []tapedEngine) (q clusterQuery, err error) {
	blockSize := engines[0].BlockSize
	locals := model.LocalHashes(tokens, blockSize, "", "")
	q.want = map[string]int{}
	for i, e := range engines {
		if held := m[i].Held(0, locals); held > 0 {
			q.want[strconv.FormatUint(e.Instance, 10)] = held * blockSize
		}
	}
	q.body, err = json.Marshal(map[string]any{"model_name": clusterModel, "token_ids": tokens})
	return q, err
}

// check compares the instances of a response with the model.
func (q *clusterQuery) check(instances json.RawMessage) error {
	var got map[string]struct {
		Matched int `json:"longest_matched"`
	}
	if err := json.Unmarshal(instances, &got); err != nil {
		return err
	}
	for instance, want := range q.want {
		if got[instance].Matched != want {
			return fmt.Errorf("%w: instance %s scores %d, the model says %d", ErrWrongAnswers, instance, got[instance].Matched, want)
		}
	}
	for instance, score := range got {
		if score.Matched != q.want[instance] {
			return fmt.Errorf("%w: instance %s scores %d, the model says 0", ErrWrongAnswers, instance, score.Matched)
		}
	}
	return nil
}
