package node

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"net/http/httptest"
	"reflect"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/chaos/engines/recorded"
	"github.com/kvcluster/kvcluster/cluster/local"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/cluster/stream"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/tree"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/server"
	"github.com/kvcluster/kvcluster/shard/catalog"
	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/transporttest"
)

const rigEndpoint = "tcp://engine:5557"

// engineRig is a node with default settings and one worker, in virtual time.
type engineRig struct {
	t         *testing.T
	net       *transporttest.Network
	node      *local.Node
	router    *server.Router
	publisher transport.Publisher
	topic     string
	next      uint64
}

func runEngineRig(t *testing.T, test func(*engineRig)) {
	runEngineRigAs(t, recorded.Step{BlockSize: recorded.BlockSize}, test)
}

// runEngineRigAs registers the worker as the first step of a recording says.
func runEngineRigAs(t *testing.T, first recorded.Step, test func(*engineRig)) {
	synctest.Test(t, func(t *testing.T) {
		must := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		net, logger := transporttest.NewNetwork(transporttest.NetworkConfig{}), slog.New(slog.DiscardHandler)
		index, err := tree.Open(tree.Config{Lanes: 1, OmitEngines: true, OnFault: func(_ indexer.Header, err error) { t.Error(err) }})
		must(err)
		defer index.Close()
		log, err := local.NewSoloLog(state.Member{Name: "n", ServerID: "n", Boot: 1}, 8)
		must(err)
		r := &engineRig{t: t, net: net}
		r.node, err = local.New(local.Config{Name: "n"}, local.Deps{Log: log, Index: index, Network: net, Logger: logger})
		must(err)
		r.publisher, err = net.NewPublisher(transport.PublisherConfig{Endpoint: rigEndpoint})
		must(err)
		defer r.publisher.Close()
		ctx, stop := context.WithCancel(t.Context())
		ended := make(chan error, 1)
		go func() { ended <- r.node.Run(ctx) }()
		defer func() { stop(); must(<-ended) }()
		var prompts sampler
		b := &backend{node: r.node}
		defer background(ctx, func(ctx context.Context) {
			r.node.Ingest().Heal(ctx, stream.HealDeps{Prompts: prompts.local, DumpSlot: b.DumpSlot})
		})()
		r.router = server.New(server.Config{OnPrompt: prompts.offer}, b, logger)
		defer r.router.Close()
		must(r.node.Register(ctx, catalog.Registration{
			Worker: "w", Group: catalog.GroupKey{Model: "m", RoutingGroup: "default"}, BlockSize: first.BlockSize, Endpoint: rigEndpoint,
			NoFullReports: first.NoFullReports,
		}))
		time.Sleep(time.Second)
		test(r)
	})
}

func (r *engineRig) publish(batches ...recorded.Payload) {
	for _, payload := range batches {
		if err := r.publisher.Publish(r.topic, r.next, payload); err != nil {
			r.t.Fatal(err)
		}
		r.next++
	}
	time.Sleep(10 * time.Millisecond)
	if err := r.node.Ingest().Flush(r.t.Context()); err != nil {
		r.t.Fatal(err)
	}
}

func (r *engineRig) post(path string, request map[string]any, response any) {
	r.t.Helper()
	body, _ := json.Marshal(request)
	req, w := httptest.NewRequest("POST", path, bytes.NewReader(body)), httptest.NewRecorder()
	req.Header.Set("Content-Type", "application/json")
	r.router.Handler().ServeHTTP(w, req)
	if err := json.Unmarshal(w.Body.Bytes(), response); err != nil || w.Code != 200 {
		r.t.Fatalf("%s: %d %s", path, w.Code, w.Body)
	}
}

func (r *engineRig) score(s recorded.Step) int {
	r.t.Helper()
	var response struct {
		Instances map[string]struct{ GPU, CPU int }
	}
	r.post("/query", queryOf(s), &response)
	if s.Tier == "cpu" {
		return response.Instances["w"].CPU
	}
	return response.Instances["w"].GPU
}

func (r *engineRig) fullAttention(s recorded.Step) int {
	r.t.Helper()
	var response struct{ Instances map[string]api.Score }
	request := queryOf(s)
	request["prefixes"] = true
	r.post("/query", request, &response)
	return int(response.Instances["w"].Prefixes["0"].FullAttention)
}

func queryOf(s recorded.Step) map[string]any {
	return map[string]any{"model_name": "m", "token_ids": s.Tokens, "cache_salt": s.Salt, "lora_name": s.Lora, "multimodal": s.Multimodal}
}

// doubts returns the reasons that a query response gives for the worker.
func (r *engineRig) doubts() string {
	r.t.Helper()
	var response api.Scores
	r.post("/query", queryOf(recorded.Step{Tokens: recorded.Tokens{1}}), &response)
	var reasons []string
	for _, d := range response.Doubts {
		reasons = append(reasons, d.Reason)
	}
	return strings.Join(reasons, ", ")
}

// recordedDoubts has the doubts at the end of a recording. All other recordings have none.
var recordedDoubts = map[string]string{
	"lmcache-builtin":        "no_removals",
	"lmcache-cbor":           "no_removals",
	"vllm-local":             "chunked_attention",
	"vllm-mamba-only":        "no_full_attention",
	"vllm-min-late-report":   "missed_stores",
	"vllm-min-offload":       "cleared_tiers",
	"vllm-min-short-report":  "uncertain_copies",
	"vllm-min-window-only":   "no_full_attention",
	"vllm-window-only":       "no_full_attention",
	"vllm-window-only-long":  "no_full_attention",
	"vllm-window-only-steps": "no_full_attention",
}

// With default settings, /query gives the hit lengths that vLLM and SGLang reported: never
// more, and exactly for at least 99 % of the requests. Recorded full-attention prefixes are all exact.
func TestRecordedStreams(t *testing.T) {
	for _, name := range recorded.Names() {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			steps, err := recorded.Load(name)
			if err != nil {
				t.Fatal(err)
			}
			runEngineRigAs(t, steps[0], func(r *engineRig) {
				r.next = steps[0].Missed
				var low []string
				for i, step := range steps {
					if strings.Contains(name, "window-only") {
						time.Sleep(200 * time.Millisecond) // the prefill, during which the healer hashes the query
					}
					r.publish(step.Batches...)
					if got := r.score(step); got > step.Truth {
						r.t.Errorf("request %d: score %d, the engine reuses %d", i, got, step.Truth)
					} else if got < step.Truth {
						low = append(low, fmt.Sprintf("request %d: %d of %d", i, got, step.Truth))
					}
					if step.FullAttention == nil {
						continue
					}
					if got := r.fullAttention(step); got != *step.FullAttention {
						r.t.Errorf("request %d: full-attention prefix %d, the engine holds %d", i, got, *step.FullAttention)
					}
				}
				time.Sleep(time.Second)
				if got := r.doubts(); got != recordedDoubts[name] {
					r.t.Errorf("doubts %q, want %q", got, recordedDoubts[name])
				}
				allowed := len(steps) / 100
				if name == "vllm-min-drafter" { // see TestDrafterIsPublishedLikeAWindow
					allowed = 1
				}
				if len(low) > allowed {
					r.t.Errorf("%d of %d scores are too low: %s", len(low), len(steps), strings.Join(low, ", "))
				}
			})
		})
	}
}

// wantEqualEvents checks that two recordings have the same events and queries, and that their last hits are as given.
func wantEqualEvents(t *testing.T, names [2]string, hits [2]int) {
	t.Helper()
	var recordings [2][]recorded.Step
	for i, name := range names {
		steps, err := recorded.Load(name)
		if err != nil {
			t.Fatal(err)
		}
		if hit := steps[len(steps)-1].Truth; hit != hits[i] {
			t.Errorf("%s: a hit of %d tokens, want %d", name, hit, hits[i])
		}
		for _, step := range steps {
			for _, payload := range step.Batches {
				clear(payload[2:10]) // the time, a float64 after the array's header and its own
			}
			recordings[i] = append(recordings[i], recorded.Step{Batches: step.Batches, Tokens: step.Tokens})
		}
	}
	if !reflect.DeepEqual(recordings[0], recordings[1]) {
		t.Errorf("%s and %s have different events or queries", names[0], names[1])
	}
}

// No index can be exact for both a DFlash drafter's window and a plain one: their events are equal, and their hits are not.
func TestDrafterIsPublishedLikeAWindow(t *testing.T) {
	wantEqualEvents(t, [2]string{"vllm-min-drafter", "vllm-min-not-drafter"}, [2]int{800, 0})
}

// The load of a prefix that fits into the window stores second copies, and a drafter's report does not. Only
// no_full_reports tells them apart.
func TestShortLoadIsPublishedLikeADraftersReport(t *testing.T) {
	wantEqualEvents(t, [2]string{"vllm-min-short-load", "vllm-min-short-report"}, [2]int{32, 0})
}
