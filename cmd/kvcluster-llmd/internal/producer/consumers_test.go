package producer

import (
	"testing"

	"github.com/llm-d/llm-d-router/pkg/common/routing"
	"github.com/llm-d/llm-d-router/pkg/epp/framework/interface/plugin"
	"github.com/llm-d/llm-d-router/pkg/epp/framework/interface/requesthandling"
	"github.com/llm-d/llm-d-router/pkg/epp/framework/interface/scheduling"
	"github.com/llm-d/llm-d-router/pkg/epp/framework/plugins/datalayer/attribute/prefix"
	"github.com/llm-d/llm-d-router/pkg/epp/framework/plugins/requestcontrol/dataproducer/p2psource"
	prefixscorer "github.com/llm-d/llm-d-router/pkg/epp/framework/plugins/scheduling/scorer/prefix"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

// These tests hand the plugin's matches to llm-d's own plugins.

// produce matches a prompt of eight blocks.
func produce(t *testing.T, scores api.RankScores) (*scheduling.InferenceRequest, []scheduling.Endpoint, plugin.Handle) {
	p, h, err := startWith(t, `"timeout":"5s"`, make(chan client.Query, 1), scores)
	if err != nil {
		t.Fatal(err)
	}
	tokens := &scheduling.TokenizedRequest{Prompts: []requesthandling.PromptTokens{{TokenIDs: make([]uint32, 17)}}}
	r := &scheduling.InferenceRequest{TargetModel: "m", Body: &requesthandling.InferenceRequestBody{TokenizedRequest: tokens}}
	endpoints := newEndpoints()
	if err := p.Produce(t.Context(), r, endpoints); err != nil {
		t.Fatal(err)
	}
	return r, endpoints, h
}

func TestP2PSourceIsTheWorkerWithAHostCopy(t *testing.T) {
	onDevice := api.Tiers{GPU: 16, CPU: 16, Disk: 16}
	r, endpoints, _ := produce(t, api.RankScores{
		Runs:     []api.Run{{End: 1, Tiers: onDevice}, {First: 1, End: 2, Tiers: onDevice}},
		Prefixes: []api.Prefixes{{FullAttention: 16}, {FullAttention: 16, CPU: 16}},
	})
	source := p2psource.New("source", p2psource.Config{PrefixMatchInfoProducerName: "index"})
	if err := source.Produce(t.Context(), r, endpoints); err != nil {
		t.Fatal(err)
	}
	chosen := &scheduling.SchedulingResult{PrimaryProfileName: "decode", ProfileResults: map[string]*scheduling.ProfileRunResult{"decode": {TargetEndpoints: endpoints[2:]}}}
	if err := source.PreRequest(t.Context(), r, chosen); err != nil {
		t.Fatal(err)
	}
	if got := r.Headers[routing.KVCacheSourceHeader]; got != "10.0.0.1:8001" {
		t.Errorf("the source is %q; headers: %v", got, r.Headers)
	}
}

func TestPrefixScorerLetsPromptsMeetWithoutPredictingAHit(t *testing.T) {
	r, endpoints, h := produce(t, api.RankScores{
		Runs:     []api.Run{{End: 1, Tiers: api.Tiers{GPU: 12, CPU: 12, Disk: 12}}, {First: 1, End: 2}},
		Prefixes: []api.Prefixes{{FullAttention: 12}, {FullAttention: 12}},
	})
	scorer, err := prefixscorer.PrefixCachePluginFactory("scorer", plugin.StrictDecoder([]byte(`{"prefixMatchInfoProducerName":"index"}`)), h)
	if err != nil {
		t.Fatal(err)
	}
	scores := scorer.(scheduling.Scorer).Score(t.Context(), r, endpoints)
	if hit, pending, empty := scores[endpoints[0]], scores[endpoints[1]], scores[endpoints[2]]; hit <= pending || pending <= empty {
		t.Errorf("scores: %g with a checkpoint, %g without one, and %g without blocks", hit, pending, empty)
	}
	value, _ := endpoints[1].Get(prefix.PrefixCacheMatchInfoDataKey.WithNonEmptyProducerName("index"))
	if m := value.(*prefix.PrefixCacheMatchInfo); m.CachedBlockCount() != 0 || m.ConfirmedCachedBlockCount() != 0 || len(m.CachedBlocksByTier()) != 0 {
		t.Errorf("without a checkpoint: %+v", m)
	}
}

func TestPooledBlocksAreCachedButNoSourceOfAPull(t *testing.T) {
	r, endpoints, _ := produce(t, api.RankScores{Runs: []api.Run{{First: 3, End: 4, Tiers: api.Tiers{CPU: 16, Disk: 16}}}})
	for i, want := range []int{8, 0} {
		value, _ := endpoints[i].Get(prefix.PrefixCacheMatchInfoDataKey.WithNonEmptyProducerName("index"))
		if m := value.(*prefix.PrefixCacheMatchInfo); m.CachedBlockCount() != want || m.MatchBlocks() != want*8/10 {
			t.Errorf("endpoint %d: %+v, want %d cached blocks", i, m, want)
		}
	}
	source := p2psource.New("source", p2psource.Config{PrefixMatchInfoProducerName: "index"})
	if err := source.Produce(t.Context(), r, endpoints); err != nil {
		t.Fatal(err)
	}
	chosen := &scheduling.SchedulingResult{PrimaryProfileName: "decode", ProfileResults: map[string]*scheduling.ProfileRunResult{"decode": {TargetEndpoints: endpoints[2:]}}}
	if err := source.PreRequest(t.Context(), r, chosen); err != nil || r.Headers[routing.KVCacheSourceHeader] != "" {
		t.Errorf("error %v, headers %v", err, r.Headers)
	}
}
