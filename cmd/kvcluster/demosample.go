package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/chaos/trace"
	"github.com/kvcluster/kvcluster/router/client"
)

// sampleCommand is the query as one can paste it, in lines that a terminal does not break. It
// names some more nodes than one, since nodes are there to be killed.
func sampleCommand(program, promptFile string, urls []string) string {
	servers := strings.ReplaceAll(strings.Join(urls[:min(len(urls), 3)], ","), "http://", "")
	return fmt.Sprintf("  %s query -m demo -f %s \\\n    -s %s", program, promptFile, servers)
}

// sample asks for prompts that the workers were given lately, each for a while, and keeps the
// last answer as text.
type sample struct {
	trace   *trace.Trace
	speedup float64
	began   time.Time // of the trace, about
	file    string    // holds the prompt, for command
	command string
	answer  atomic.Pointer[sampleAnswer]
}

type sampleAnswer struct {
	tokens int // of the prompt
	text   string
}

const (
	// sampleFor is how long one prompt is asked for: long enough to read the answer.
	sampleFor = 4 * time.Second
	// sampleLag is how long a prompt has been with its worker when it is asked for first, at
	// least: workers begin late, and compute.
	sampleLag = time.Second
	// sampleTokens is more than any sample has.
	sampleTokens = 10_000
)

// request returns the number of the last request that workers have had after so long.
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
		if time.Since(chosen) >= sampleFor {
			chosen = time.Now()
			prompt = s.trace.AppendTokens(nil, s.request(chosen.Sub(s.began)))
			if err := writePrompt(s.file, prompt); err != nil {
				s.answer.Store(&sampleAnswer{len(prompt), err.Error() + "\n"})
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
		s.answer.Store(&sampleAnswer{len(prompt), b.String()})
		select {
		case <-ctx.Done():
			return
		case <-time.After(period):
		}
	}
}

// text returns the query and its answer in at most so many lines: of a long answer those of
// the best workers, and the command to paste only where there is room for both.
func (s *sample) text(lines int) string {
	title, answer := "sample query:\n", ""
	if a := s.answer.Load(); a != nil {
		title, answer = fmt.Sprintf("sample query (a recent prompt, %d tokens):\n", a.tokens), a.text
	}
	if command := s.command + "\n"; lines >= 5+strings.Count(command, "\n") {
		title += command
	}
	left, rows := lines-strings.Count(title, "\n"), strings.SplitAfter(answer, "\n")
	if len(rows)-1 > left { // the last is empty
		left = max(0, left-1)
		return title + strings.Join(rows[:left], "") + fmt.Sprintf("and %d more lines\n", len(rows)-1-left)
	}
	return title + answer
}

// writePrompt replaces the file at once: somebody may be reading it.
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
