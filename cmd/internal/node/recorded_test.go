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
	"github.com/kvcluster/kvcluster/cluster"
	"github.com/kvcluster/kvcluster/cluster/ingest"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/tree"
	"github.com/kvcluster/kvcluster/router"
	"github.com/kvcluster/kvcluster/shard/catalog"
	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/memory"
)

const rigEndpoint = "tcp://engine:5557"

// engineRig is a node with default settings and one worker, in virtual time.
type engineRig struct {
	t         *testing.T
	net       *memory.Network
	node      *cluster.Node
	router    *router.Router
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
		net, logger := memory.New(memory.Config{}), slog.New(slog.DiscardHandler)
		index, err := tree.Open(tree.Config{Lanes: 1, OnFault: func(_ indexer.Header, err error) { t.Error(err) }})
		must(err)
		defer index.Close()
		log, err := cluster.NewSoloLog(state.Member{Name: "n", ServerID: "n", Boot: 1}, 8)
		must(err)
		r := &engineRig{t: t, net: net}
		r.node, err = cluster.New(cluster.Config{Name: "n"}, cluster.Deps{Log: log, Index: index, Network: net, Logger: logger})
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
			r.node.Ingest().Heal(ctx, ingest.HealDeps{Prompts: prompts.local, DumpSlot: b.DumpSlot})
		})()
		r.router = router.New(router.Config{OnPrompt: prompts.offer}, b, logger)
		defer r.router.Close()
		must(r.node.Register(ctx, catalog.Registration{
			Instance: "w", Group: catalog.GroupKey{Model: "m", RoutingGroup: "default"}, BlockSize: first.BlockSize, Endpoint: rigEndpoint,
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
	r.post("/query", map[string]any{"model_name": "m", "token_ids": s.Tokens, "cache_salt": s.Salt, "lora_name": s.Lora, "multimodal": s.Multimodal}, &response)
	if s.Tier == "cpu" {
		return response.Instances["w"].CPU
	}
	return response.Instances["w"].GPU
}

// With default settings, /query gives the hit lengths that vLLM and SGLang reported: never
// more, and exactly for at least 99 % of the requests.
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

// No index can be exact for both a DFlash drafter's window and a plain one: their events are equal, and their hits are not.
func TestDrafterIsPublishedLikeAWindow(t *testing.T) {
	load := func(name string) (steps []recorded.Step, hit int) {
		steps, err := recorded.Load(name)
		if err != nil {
			t.Fatal(err)
		}
		for _, step := range steps {
			for _, payload := range step.Batches {
				clear(payload[2:10]) // the time, a float64 after the array's header and its own
			}
		}
		last := &steps[len(steps)-1]
		hit, last.Truth = last.Truth, 0
		return steps, hit
	}
	drafter, drafterHit := load("vllm-min-drafter")
	window, windowHit := load("vllm-min-not-drafter")
	if same := reflect.DeepEqual(drafter, window); !same || drafterHit != 800 || windowHit != 0 {
		t.Errorf("equal events: %v, hits %d and %d; want true, 800 and 0", same, drafterHit, windowHit)
	}
}
