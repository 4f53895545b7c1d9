package producer

import (
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"reflect"
	"strings"
	"testing"

	"github.com/llm-d/llm-d-router/pkg/epp/framework/interface/datalayer"
	"github.com/llm-d/llm-d-router/pkg/epp/framework/interface/plugin"
	"github.com/llm-d/llm-d-router/pkg/epp/framework/interface/requesthandling"
	"github.com/llm-d/llm-d-router/pkg/epp/framework/interface/scheduling"
	"github.com/llm-d/llm-d-router/pkg/epp/framework/plugins/datalayer/attribute/prefix"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

// start returns a producer whose index has workers on ports 0 to 2. The first holds two blocks, one of them offloaded.
func start(t *testing.T, parameters string, queries chan<- client.Query) (*Producer, plugin.Handle, error) {
	return startWith(t, parameters, queries, api.RankScores{Runs: []api.Run{{End: 1, Tiers: api.Tiers{GPU: 2, CPU: 4, Disk: 4}}}})
}

// startWith gives every query the same scores. The fourth is that of a pool, which the first worker uses.
func startWith(t *testing.T, parameters string, queries chan<- client.Query, scores api.RankScores) (*Producer, plugin.Handle, error) {
	var workers []api.Worker
	for i := range 3 {
		workers = append(workers, api.Worker{Instance: api.ID(fmt.Sprint("w", i)), Model: "m", Group: "default", BlockSize: 2, Listeners: map[string]api.Listener{
			"0": {Registration: api.Registration{ServingURL: fmt.Sprint("http://10.0.0.1:800", i)}},
		}})
	}
	workers[0].Listeners["0"] = api.Listener{Registration: api.Registration{ServingURL: "http://10.0.0.1:8000", Pool: "pool"}}
	workers = append(workers, api.Worker{Instance: "pool", Model: "m", Group: "default", BlockSize: 2, Listeners: map[string]api.Listener{"0": {Type: api.TypePool}}})
	scores.Table = api.NewRankTable([]api.RankID{{Instance: "w0"}, {Instance: "w1"}, {Instance: "w2"}, {Instance: "pool"}})
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var q client.Query
		if json.NewDecoder(r.Body).Decode(&q) != nil {
			_ = json.NewEncoder(w).Encode(workers)
			return
		}
		select {
		case queries <- q:
		case <-t.Context().Done():
			return
		}
		w.Header().Set("Content-Type", api.CompactScores)
		_, _ = w.Write(scores.AppendCompact(nil, 0))
	}))
	t.Cleanup(node.Close)
	h := plugin.NewEppHandle(t.Context(), nil, plugin.WithMetricsRecorder(prometheus.NewRegistry()))
	created, err := Factory(plugin.NewDataKey("tokens", ""), slog.New(slog.DiscardHandler))("index", plugin.StrictDecoder(fmt.Appendf(nil, `{"server":%q,%s}`, node.URL, parameters)), h)
	p, _ := created.(*Producer)
	return p, h, err
}

func newEndpoints() (endpoints []scheduling.Endpoint) {
	for i := range 3 {
		endpoints = append(endpoints, scheduling.NewEndpoint(&datalayer.EndpointMetadata{Address: "10.0.0.1", Port: fmt.Sprint("800", i)}, nil, nil))
	}
	return endpoints
}

func TestCreditRanksEndpointsButDoesNotSkipPrefill(t *testing.T) {
	queries := make(chan client.Query, 2)
	p, _, err := start(t, `"timeout":"5s","credit":"1h"`, queries)
	if err != nil {
		t.Fatal(err)
	}
	endpoints := newEndpoints()
	tokens := []uint32{1, 2, 3, 4, 5, 6, 7}
	r := &scheduling.InferenceRequest{TargetModel: "sql", Body: &requesthandling.InferenceRequestBody{TokenizedRequest: &scheduling.TokenizedRequest{
		CacheSalt: "tenant", Prompts: []requesthandling.PromptTokens{{TokenIDs: tokens, MultiModalFeatures: []scheduling.MultiModalFeature{{Hash: "cat", Offset: 1, Length: 2}}}},
	}}}
	expect := func(want string) {
		t.Helper()
		if err := p.Produce(t.Context(), r, endpoints); err != nil {
			t.Fatal(err)
		}
		var got []string
		for _, e := range endpoints {
			value, _ := e.Get(prefix.PrefixCacheMatchInfoDataKey.WithNonEmptyProducerName("index"))
			m := value.(*prefix.PrefixCacheMatchInfo)
			got = append(got, fmt.Sprintf("%d/%d cached %d", m.MatchBlocks(), m.TotalBlocks(), m.CachedBlockCount()*m.BlockSizeTokens()))
		}
		if got := strings.Join(got, ", "); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
	expect("1/3 cached 4, 0/3 cached 0, 0/3 cached 0")
	want := client.Query{Model: "m", Lora: "sql", Salt: "tenant", Tokens: tokens, Multimodal: []client.Media{{Identifier: "cat", Offset: 1, Length: 2}}, Prefixes: true}
	if got := <-queries; !reflect.DeepEqual(got, want) {
		t.Errorf("query %+v, want %+v", got, want)
	}
	chosen := &scheduling.SchedulingResult{PrimaryProfileName: "decode", ProfileResults: map[string]*scheduling.ProfileRunResult{
		"prefill": {TargetEndpoints: endpoints[:1]}, "decode": {TargetEndpoints: endpoints[1:]}, "encode": {TargetEndpoints: endpoints[2:]},
	}}
	if err := p.PreRequest(t.Context(), r, chosen); err != nil {
		t.Fatal(err)
	}
	expect("3/3 cached 4, 3/3 cached 0, 0/3 cached 0")

	r = &scheduling.InferenceRequest{Body: &requesthandling.InferenceRequestBody{}}
	if err := errors.Join(p.Produce(t.Context(), r, endpoints), p.PreRequest(t.Context(), r, chosen)); err != nil {
		t.Errorf("without tokens: %v", err)
	}
}

type tokenizer string

func (tokenizer) TypedName() plugin.TypedName { return plugin.TypedName{} }
func (t tokenizer) Backend() string           { return string(t) }

func TestBadConfigurationsAreRefused(t *testing.T) {
	if _, _, err := start(t, `"timout":"1s"`, nil); err == nil || !strings.Contains(err.Error(), "timout") {
		t.Errorf("unknown parameter: %v", err)
	}
	for backend, want := range map[tokenizer]error{"vllm": nil, "estimate": errEstimates} {
		p, h, err := start(t, `"credit":"0s"`, nil)
		if err != nil {
			t.Fatal(err)
		}
		h.AddPlugin("tokens", backend)
		if err := p.CheckReady(); err != want {
			t.Errorf("%s: %v", backend, err)
		}
	}
}
