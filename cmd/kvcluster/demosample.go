package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/chaos/mock/trace"
	"github.com/kvcluster/kvcluster/router/client"
)

// sampleCommand returns the sample query as a command to paste, in lines that a terminal does not wrap. It
// lists up to three nodes, because the user may kill some.
func sampleCommand(program, promptFile string, urls []string) string {
	servers := strings.ReplaceAll(strings.Join(urls[:min(len(urls), 3)], ","), "http://", "")
	return fmt.Sprintf("  %s query -m demo -f %s \\\n    -s %s", program, promptFile, servers)
}

// sample queries recent prompts of the trace, each for sampleInterval, and keeps the latest response as text.
// The run goroutine writes response and the display reads it. The other fields are set before run starts.
type sample struct {
	trace    *trace.Trace
	speedup  float64
	began    time.Time // approximate start of the trace
	file     string    // holds the prompt that command reads
	command  string
	response atomic.Pointer[sampleResponse]
}

type sampleResponse struct {
	tokens int // length of the prompt
	text   string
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
func (s *sample) request(elapsed time.Duration) int {
	at := time.Duration(max(0, elapsed-sampleLag).Seconds()*s.speedup*float64(time.Second)) % (s.trace.Span() + time.Second)
	last := 0
	for i := range s.trace.Requests {
		if s.trace.Requests[i].Time > at {
			break
		}
		if s.trace.PromptTokens(i) < sampleTokens {
			last = i
		}
	}
	return last
}

func (s *sample) run(ctx context.Context, cl *client.Client, period time.Duration) {
	var prompt []uint32
	var chosen time.Time
	for {
		if time.Since(chosen) >= sampleInterval {
			chosen = time.Now()
			prompt = s.trace.AppendTokens(nil, s.request(chosen.Sub(s.began)))
			if err := writePrompt(s.file, prompt); err != nil {
				s.response.Store(&sampleResponse{len(prompt), err.Error() + "\n"})
			}
		}
		ans, err := cl.Query(ctx, client.Query{Model: "demo", Tokens: prompt})
		if ctx.Err() != nil {
			return
		}
		var b strings.Builder
		if err != nil {
			fmt.Fprintf(&b, "%v (workers are being registered)\n", err)
		} else if err := printScores(&b, *ans, len(prompt)); err != nil {
			return
		}
		s.response.Store(&sampleResponse{len(prompt), b.String()})
		select {
		case <-ctx.Done():
			return
		case <-time.After(period):
		}
	}
}

// text returns the query and its response in at most the given number of lines. A long response is truncated
// to the best workers. The command to paste is included only if both fit.
func (s *sample) text(lines int) string {
	title, response := "sample query:\n", ""
	if a := s.response.Load(); a != nil {
		title, response = fmt.Sprintf("sample query (a recent prompt, %d tokens):\n", a.tokens), a.text
	}
	if command := s.command + "\n"; lines >= 5+strings.Count(command, "\n") {
		title += command
	}
	left, rows := lines-strings.Count(title, "\n"), strings.SplitAfter(response, "\n")
	if len(rows)-1 > left { // the last element is empty
		left = max(0, left-1)
		return title + strings.Join(rows[:left], "") + fmt.Sprintf("and %d more lines\n", len(rows)-1-left)
	}
	return title + response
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
