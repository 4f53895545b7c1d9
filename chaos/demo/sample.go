package demo

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/chaos/mock/trace"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

// Model is the model of the mock workers that play the trace.
const Model = "demo"

// traceRequests is the length of the generated trace.
const traceRequests = 2000

// LoadTrace reads a trace, or generates one if path is empty. All generated prompts share a prefix, so the cluster
// has to stripe their partition.
func LoadTrace(path string) (*trace.Trace, error) {
	if path != "" {
		return trace.ReadFile(path)
	}
	g := trace.DefaultGenerate(traceRequests)
	g.Common = 1
	g.SystemPrompts = 20
	g.SystemTokens = trace.LogNormal{Median: 2000, Sigma: 0.3}
	return trace.Generate(g)
}

// WriteTrace writes the trace for the workers.
func WriteTrace(path string, t *trace.Trace) error {
	var b bytes.Buffer
	err := t.Write(&b)
	if err == nil {
		err = os.WriteFile(path, b.Bytes(), 0o644)
	}
	if err != nil {
		return fmt.Errorf("demo: write the trace: %w", err)
	}
	return nil
}

// Sample queries recent prompts of a trace that mock workers play, each for sampleInterval.
type Sample struct {
	Trace   *trace.Trace
	Speedup float64
	Began   time.Time // approximate start of the trace
	File    string    // holds the current prompt, for a pasted command

	latest atomic.Pointer[Response]
}

// Response is the result of one sample query.
type Response struct {
	Tokens int         // length of the prompt
	Scores *api.Scores // nil with Err
	Err    error
}

const (
	// sampleInterval is how long one prompt is queried: long enough to read the response.
	sampleInterval = 4 * time.Second
	// sampleLag is the minimum age of a prompt at its first query. It allows for the workers' late start and
	// their prefill time.
	sampleLag = time.Second
	// sampleTokens limits the length of samples: longer prompts are skipped.
	sampleTokens = 10_000
)

// request returns the index of the latest sufficiently short request that is at least sampleLag old.
func (s *Sample) request(elapsed time.Duration) int {
	at := time.Duration(max(0, elapsed-sampleLag).Seconds()*s.Speedup*float64(time.Second)) % (s.Trace.Span() + time.Second)
	last := 0
	for i := range s.Trace.Requests {
		if s.Trace.Requests[i].Time > at {
			break
		}
		if s.Trace.PromptTokens(i) < sampleTokens {
			last = i
		}
	}
	return last
}

// Latest returns the latest response, or nil. It may be called beside Run.
func (s *Sample) Latest() *Response { return s.latest.Load() }

// Run sends one query per period until ctx ends.
func (s *Sample) Run(ctx context.Context, cl *client.Client, period time.Duration) {
	var prompt []uint32
	var chosen time.Time
	for {
		if time.Since(chosen) >= sampleInterval {
			chosen = time.Now()
			prompt = s.Trace.AppendTokens(nil, s.request(chosen.Sub(s.Began)))
			if err := writePrompt(s.File, prompt); err != nil {
				s.latest.Store(&Response{Tokens: len(prompt), Err: err})
			}
		}
		scores, err := cl.Query(ctx, client.Query{Model: Model, Tokens: prompt, Uncounted: true})
		if ctx.Err() != nil {
			return
		}
		if err != nil {
			err = fmt.Errorf("%w (workers are being registered)", err)
		}
		s.latest.Store(&Response{Tokens: len(prompt), Scores: scores, Err: err})
		select {
		case <-ctx.Done():
			return
		case <-time.After(period):
		}
	}
}

// writePrompt replaces the file atomically, because a pasted command may be reading it.
func writePrompt(path string, prompt []uint32) error {
	raw, err := json.Marshal(prompt)
	if err == nil {
		err = os.WriteFile(path+".new", raw, 0o644)
	}
	if err == nil {
		err = os.Rename(path+".new", path)
	}
	if err != nil {
		return fmt.Errorf("demo: write the sample prompt: %w", err)
	}
	return nil
}
