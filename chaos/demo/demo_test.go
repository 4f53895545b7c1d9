package demo

import (
	"context"
	"log/slog"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench/mockfleet"
	"github.com/kvcluster/kvcluster/chaos/mock/mockengine"
)

// The demo's prompts share a prefix, which the cluster must stripe. Each sample is a prompt that a worker
// received recently, also after the trace restarts.
func TestDemoTrace(t *testing.T) {
	tr, err := LoadTrace("")
	if err != nil {
		t.Fatal(err)
	}
	first := map[uint32]int{}
	for _, r := range tr.Requests {
		first[r.IDs[0]]++
	}
	if len(first) != 1 {
		t.Errorf("the prompts have %d beginnings, want one", len(first))
	}
	s, seen := &Sample{Trace: tr, Speedup: 20}, map[int]bool{}
	for elapsed := time.Duration(0); elapsed < 5*time.Minute; elapsed += sampleInterval {
		i := s.request(elapsed)
		seen[i] = true
		given := time.Duration(float64(tr.Requests[i].Time) / s.Speedup)
		round := time.Duration(float64(tr.Span()+time.Second) / s.Speedup)
		if ago := max(0, elapsed-sampleLag)%round - given; ago < 0 && i > 0 || ago > 5*time.Second || tr.PromptTokens(i) >= sampleTokens {
			t.Errorf("after %v a prompt of %d tokens is asked for that came %v before", elapsed, tr.PromptTokens(i), ago)
		}
	}
	if len(seen) < 20 {
		t.Errorf("%d samples in five minutes", len(seen))
	}
}

// Each later turn of a simulated user finds the previous one in the engine's cache, including the reply.
func TestDemoUserHitsTheCache(t *testing.T) {
	cfg := mockengine.Config{Model: trafficModel, BlockSize: 1, PrefillRate: 1e6, DecodeRate: 1e5, Step: time.Millisecond}
	fleet, err := mockfleet.Start(1, cfg, nil, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	defer fleet.Close()
	var cached []int
	fleet.Engines[0].OnProgress = func(p mockengine.Progress) {
		if p.Done {
			cached = append(cached, p.Cached)
		}
	}
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error)
	go func() { ended <- fleet.Engines[0].Run(ctx) }()
	user := chatUser{url: fleet.URLs[0] + "/v1/chat/completions", random: rand.New(rand.NewPCG(1, 1)), thinkTime: time.Microsecond, tenant: new(tenant)}
	reply, sendErr := user.send(ctx, []chatMessage{{"user", "hello"}})
	err = user.converse(ctx, clockApp+1)
	cancel()
	<-ended
	if words := len(strings.Fields(reply)); words < 30 || sendErr != nil || err != nil || len(cached) < 3 {
		t.Fatalf("a reply of %d words (%v), then cached tokens %v (%v)", words, sendErr, cached, err)
	}
	for i := 2; i < len(cached); i++ {
		if cached[i] < max(200, cached[i-1])+20+30 { // the system prompt, and the shortest message and reply
			t.Errorf("cached tokens by request: %v", cached)
		}
	}
}

func TestWaitsAreThoseOfTheLatestRequests(t *testing.T) {
	chat := &Chat{users: new(tenant), batch: new(tenant)}
	for i := range 100 {
		chat.users.record(time.Duration(i) * time.Second)
	}
	if line := chat.Waits(); !strings.Contains(line, "chats 84.0 s") || !strings.HasSuffix(line, " -\n") {
		t.Error(line)
	}
}

func TestOnlyOneSystemPromptChanges(t *testing.T) {
	for app := range uint64(trafficApps) {
		if changes := systemPrompt(app, time.Unix(1, 0)) != systemPrompt(app, time.Unix(1, 1)); changes != (app == clockApp) {
			t.Errorf("the system prompt of app %d changes: %v", app, changes)
		}
	}
}
