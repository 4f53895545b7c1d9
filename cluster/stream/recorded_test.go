package stream

import (
	"fmt"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/engines/recorded"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// reusable returns the depths, in blocks, that the index holds for slot 0, without the
// router's rounding to chunks.
func (w *world) reusable(locals []uint64) (device, host int) {
	if len(locals) == 0 {
		return 0, 0
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	g, _ := w.catalog.View().Group(catalog.GroupKey{Model: w.model, RoutingGroup: "default"})
	r := w.index.NewReader()
	defer r.Close()
	q := indexer.Query{Group: indexer.GroupID(g.ID), Locals: locals, Partition: indexer.PartitionID(w.m.cfg.Layout.Partition(g.ID, locals[0]))}
	states := r.Explain(q, 0, nil)
	for device < len(states) && states[device].Tiers.Has(indexer.Device) {
		device++
	}
	for host = device; host < len(states) && states[host].Tiers.Has(indexer.Host); {
		host++
	}
	q.Anchor = indexer.HybridAnchor
	hybrid := indexer.Resumable(r.Explain(q, 0, nil))
	return max(device, int(hybrid.Device)), max(host, int(hybrid.Length))
}

// Counts of physical copies and cache groups survive failovers. With a failover every few requests, the scores
// of streams recorded from vLLM still match the engine's. Every other failover replays batches that some
// partitions already have.
func TestRecordedStreamsAcrossFailover(t *testing.T) {
	for _, name := range []string{"min-duplicate", "concurrent", "logprobs", "full-report", "window-report", "mamba", "three-groups", "window-only", "offload-window", "local",
		"deepseek", "gemma", "half-blocks", "double-blocks", "rewind", "rewind-half-blocks", "two-full", "two-full-window"} {
		t.Run(name, func(t *testing.T) {
			steps, err := recorded.Load("vllm-" + name)
			if err != nil {
				t.Fatal(err)
			}
			steps = steps[:min(len(steps), 120)]
			size := int(steps[0].BlockSize)
			runWithOwners(t, nil, func(w *world, x *fakeOwners) {
				e := w.engine("e1", true)
				w.registerAs(catalog.Registration{Worker: "w1", Endpoint: e.endpoint, ReplayEndpoint: e.replay, BlockSize: steps[0].BlockSize,
					NoFullReports: name == "logprobs"}) // otherwise a replayed recomputation may be a report
				w.settle()
				incarnation := w.incarnation("w1", 0)
				var low []string
				for i, step := range steps {
					publish := func() {
						for _, payload := range step.Batches {
							e.publish(payload)
						}
					}
					switch i % 14 {
					case 6:
						w.settle() // the cursor catches up
						x.move(publish)
					case 13:
						publish()
						x.move(func() {})
					default:
						publish()
					}
					w.wait(0)
					device, host := w.reusable(blockhash.AppendTokens(nil, step.Tokens, size, blockhash.NamespaceSeed(step.Lora, step.Salt)))
					got := size * map[string]int{"gpu": device, "cpu": host}[step.Tier]
					if got > step.Truth {
						t.Errorf("request %d: score %d, the engine reuses %d", i, got, step.Truth)
					} else if got < step.Truth {
						low = append(low, fmt.Sprintf("request %d: %d of %d", i, got, step.Truth))
					}
				}
				if len(low) > len(steps)/100 {
					t.Errorf("%d of %d scores are too low: %s", len(low), len(steps), strings.Join(low, ", "))
				}
				equal(t, "incarnation", w.incarnation("w1", 0), incarnation)
			})
		})
	}
}
