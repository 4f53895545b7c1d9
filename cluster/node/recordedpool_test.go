package node

import (
	"fmt"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/engines/recorded"
	"github.com/kvcluster/kvcluster/shard/catalog"
	"github.com/kvcluster/kvcluster/transport"
)

// A real master holds the objects of three models with the same tokens, two of them with two ranks. Each model's
// pool scores what its engine's own lookup returned: never more, and exactly for at least 99 % of the requests.
func TestRecordedPool(t *testing.T) {
	t.Run("registered names", func(t *testing.T) { replayPool(t, true) })
	t.Run("defaults", func(t *testing.T) { replayPool(t, false) })
}

func replayPool(t *testing.T, registerNames bool) {
	pool, err := recorded.LoadPool()
	if err != nil {
		t.Fatal(err)
	}
	runEngineRig(t, func(r *engineRig) {
		t := r.t
		must := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		endpoint := func(stream string) string { return "tcp://" + stream + ":5557" }
		publishers := map[string]transport.Publisher{}
		for stream := range pool.Steps[0].Batches {
			publishers[stream], err = r.net.NewPublisher(transport.PublisherConfig{Endpoint: endpoint(stream)})
			must(err)
			defer publishers[stream].Close()
		}
		for _, m := range pool.Models {
			group := catalog.GroupKey{Model: m.Name, RoutingGroup: "default"}
			must(r.node.Register(t.Context(), catalog.Registration{
				Worker: m.Name, Group: group, BlockSize: recorded.BlockSize, Endpoint: endpoint(m.Name), Pool: m.Name + "-pool",
			}))
			master := catalog.Registration{
				Worker: m.Name + "-pool", Group: group, BlockSize: recorded.BlockSize, Endpoint: endpoint(recorded.MasterStream),
				EngineType: catalog.PoolType,
			}
			if registerNames {
				master.PoolModel = m.Name
				master.PoolParts = m.Parts
			}
			must(r.node.Register(t.Context(), master))
		}
		time.Sleep(time.Second)
		next := map[string]uint64{recorded.MasterStream: 1}
		var low []string
		for i, step := range pool.Steps {
			for stream, batches := range step.Batches {
				for _, payload := range batches {
					must(publishers[stream].Publish("", next[stream], payload))
					next[stream]++
				}
			}
			time.Sleep(time.Second) // until the next turn, while the pool's hashes are resolved
			for model, truth := range step.Truths {
				var response struct{ Instances map[string]struct{ CPU int } }
				r.post("/query", map[string]any{"model_name": model, "token_ids": step.Tokens}, &response)
				if got := response.Instances[model+"-pool"].CPU; got > truth {
					t.Errorf("request %d, %s: score %d, the engine can load %d", i, model, got, truth)
				} else if got < truth {
					low = append(low, fmt.Sprintf("request %d, %s: %d of %d", i, model, got, truth))
				}
			}
		}
		if scores := len(pool.Steps) * len(pool.Models); len(low) > scores/100 {
			t.Errorf("%d of %d scores are too low: %q", len(low), scores, low)
		}
	})
}
