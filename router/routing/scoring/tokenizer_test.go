package scoring

import (
	"context"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/router/routing/engineapi"
	"github.com/kvcluster/kvcluster/router/routing/fleet"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/scheduler"
	"github.com/kvcluster/kvcluster/router/routing/upstream"
)

// tokenizerFleet has an engine for each context length.
func tokenizerFleet(contexts ...int) (*Tokenizers, Job) {
	m := fleet.Model{Context: slices.Max(contexts)}
	ctx := context.Background()
	for _, context := range contexts {
		e := upstream.New(ctx, &url.URL{}, nil)
		e.SetModels([]engineapi.Model{{ID: "m", MaxTokens: context}})
		m.Targets = append(m.Targets, &scheduler.Target{Engine: e})
	}
	return NewTokenizers(nil, time.Second), Job{Model: m, Bytes: 12000}
}

func TestTokenizersShareTheWorkAndKeepTheirConnections(t *testing.T) {
	c, job := tokenizerFleet(slices.Repeat([]int{4096}, 2000)...)
	used := map[*tokenizerState]int{}
	for range 10 * turnsPerEngine {
		e := c.nextTokenizer(job, nil, slow, true)
		e.running.Add(-1)
		used[e]++
	}
	if len(used) < 10 || len(used) > 11 {
		t.Errorf("successive requests used %d engines", len(used))
	}
	for range maxSearch {
		if e := c.nextTokenizer(job, nil, slow, true); e.running.Load() > 1 {
			t.Fatal("a request waits behind another while engines are idle")
		}
	}
}

func TestTokenizerCanHoldThePrompt(t *testing.T) {
	c, job := tokenizerFleet(append(slices.Repeat([]int{2048}, 4*maxSearch), 8192)...)
	for range 4 {
		if e := c.nextTokenizer(job, nil, slow, true); e.BaseModel().MaxTokens != 8192 {
			t.Fatal("a prompt of 12,000 bytes went to a context of 2,048 tokens")
		}
	}
}

func BenchmarkNextTokenizerAmong2000(b *testing.B) {
	c, job := tokenizerFleet(slices.Repeat([]int{4096}, 2000)...)
	for b.Loop() {
		c.nextTokenizer(job, nil, slow, true).running.Add(-1)
	}
}

// slowServers take half a second for each call.
type slowServers struct{ calls atomic.Int32 }

func (s *slowServers) RoundTrip(*http.Request) (*http.Response, error) {
	s.calls.Add(1)
	time.Sleep(500 * time.Millisecond)
	return &http.Response{StatusCode: http.StatusOK, Body: io.NopCloser(strings.NewReader(`{"token_ids":[1]}`))}, nil
}

func TestOnlyTextIsHedgedAndOnlyOnIdleEngines(t *testing.T) {
	for name, c := range map[string]struct {
		job             Job
		requests, calls int32
	}{
		"text": {Job{}, 1, 3}, "media": {Job{Media: true}, 1, 1}, "a burst": {Job{}, 8, 8}, "refreshes": {Job{Background: true}, 8, 4},
	} {
		synctest.Test(t, func(t *testing.T) {
			p := NewTokenizers(nil, 2*time.Second)
			servers := new(slowServers)
			job := c.job
			job.Path = request.ChatPath
			for range 4 {
				job.Model.Targets = append(job.Model.Targets, &scheduler.Target{Engine: upstream.New(t.Context(), &url.URL{}, &upstream.Config{Transport: servers})})
			}
			for range c.requests {
				go p.Tokenize(t.Context(), job)
			}
			time.Sleep(time.Minute)
			if got := servers.calls.Load(); got != c.calls {
				t.Errorf("%s: %d calls, want %d", name, got, c.calls)
			}
		})
	}
}
