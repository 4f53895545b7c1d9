package node

import (
	"context"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/mock/mockengine"
	"github.com/kvcluster/kvcluster/chaos/mock/trace"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// Scores match the mock engine's caches with duplicate blocks, hash-only offload and hybrid models.
func TestMockEngineCaches(t *testing.T) {
	traffic := trace.DefaultGenerate(300)
	traffic.UserTokens.Median, traffic.SystemPrompts, traffic.MaxTokens, traffic.TurnsMean = 300, 4, 4096, 3
	for name, cfg := range map[string]mockengine.Config{
		"copies":  {AnnounceCopies: true, SingleRemovals: true},
		"offload": {AnnounceCopies: true, HostCapacity: 8192, HashOnlyOffload: true},
		"window":  {AnnounceCopies: true, Window: 512},
		"mamba":   {AnnounceCopies: true, Mamba: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			runEngineRig(t, func(r *engineRig) {
				cfg.Generate, cfg.Capacity, cfg.Hash, cfg.Stay = traffic, 2048, mockengine.HashFast, true
				cfg.PrefillRate = 1000 // requests overlap, and compute the same blocks
				fleet, err := mockengine.New(cfg)
				if err == nil {
					err = fleet.Open(r.net)
				}
				if err != nil {
					r.t.Fatal(err)
				}
				at := fleet.Endpoints()[0]
				ctx, stop := context.WithCancel(r.t.Context())
				err = r.node.Register(ctx, catalog.Registration{
					Worker: "mock", Group: catalog.GroupKey{Model: "m", RoutingGroup: "default"}, BlockSize: 16, Endpoint: at.Publish, ReplayEndpoint: at.Replay,
				})
				if err != nil {
					r.t.Fatal(err)
				}
				r.publish()
				ended := make(chan error, 1)
				go func() { ended <- fleet.Run(ctx) }()
				defer func() { stop(); <-ended }()
				<-fleet.Done()
				r.publish()
				hits := 0
				for i := range traffic.Requests {
					var response struct {
						Instances map[string]struct{ GPU, CPU uint32 }
					}
					r.post("/query", map[string]any{"model_name": "m", "token_ids": fleet.Plan().Prompt(i).Tokens}, &response)
					got, want := response.Instances["mock"], fleet.Depths(fleet.Plan().AppendLocals(nil, i, 16))[0]
					if got.GPU != 16*want.Device || got.CPU != 16*want.Host {
						r.t.Errorf("prompt %d: %+v tokens, want %+v blocks", i, got, want)
					}
					hits += int(min(want.Host, 1))
				}
				if s := fleet.Stats(); hits < 10 || s.Duplicates == 0 || s.Removed.Blocks == 0 {
					r.t.Errorf("%d hits, %d duplicates, %d removals: the traffic shows nothing", hits, s.Duplicates, s.Removed.Blocks)
				}
			})
		})
	}
}
