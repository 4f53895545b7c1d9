package main

import (
	"fmt"
	"os"
	"path/filepath"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/indexbench"
	"github.com/kvcluster/kvcluster/chaos/oplist"
)

type oplistCmd struct {
	Trace      string `help:"Trace of requests (Mooncake JSON lines); without it one of the public shape is generated." type:"existingfile" short:"t"`
	D          int    `help:"Disjoint copies of the trace." default:"4"`
	W          int    `help:"Workers." default:"128"`
	Cap        int    `help:"Blocks in the cache of one worker." default:"8192"`
	Repeat     int    `help:"Repetitions, each a process of its own." default:"5" short:"n"`
	NoBaseline bool   `help:"Skip the baseline." name:"no-baseline"`
	CPUProfile string `help:"Write a CPU profile of further passes, which do not count (go tool pprof)." name:"cpuprofile" type:"path" placeholder:"FILE"`
	JSON       bool   `help:"Print all runs as JSON." name:"json"`
}

// Help explains what the figures are.
func (oplistCmd) Help() string {
	return `Every answer is checked; a wrong one is exit code 1. Rates are block operations
(hashes queried, stored, removed) a CPU second of the process.

Examples:
  kvbench oplist --trace conversation_trace.jsonl
  kvbench oplist --trace conversation_trace.jsonl --d 1 --w 16 --cap 2048 --repeat 9 --json
  kvbench oplist --repeat 1 --no-baseline --cpuprofile cpu.out`
}

// Run measures and prints.
func (c *oplistCmd) Run(a *app) error {
	if c.Repeat < 1 {
		return fmt.Errorf("%w: --repeat %d, want at least 1", bench.ErrJob, c.Repeat)
	}
	cfg := oplist.Config{Copies: c.D, Workers: c.W, Capacity: c.Cap}
	if err := cfg.Validate(); err != nil {
		return fmt.Errorf("%w: %w", bench.ErrJob, err)
	}
	if c.Trace == "" {
		fmt.Fprintln(a.stderr, "no --trace given: the list is generated, and is not the published one")
	}
	r, err := measure(a, indexbench.MeasureOplist, indexbench.OplistConfig{
		List: cfg, Trace: c.Trace, Repeat: c.Repeat, NoBaseline: c.NoBaseline, CPUProfile: c.CPUProfile, Spawn: indexbench.Self("child"),
	})
	if err != nil {
		return err
	}
	return printResult(a, &r, c.JSON)
}

type childCmd struct{}

// Run serves one job.
func (childCmd) Run(a *app) error { return indexbench.ServeJob(a.ctx, os.Stdin, a.stdout) }

type indexCmd struct {
	Only       []string `help:"Rows to measure: oplist, lane, contention, holes, decode, page, big, clearing, stalled, shallow, wide, lanes, replay; all unless given." placeholder:"ROW"`
	Trace      string   `help:"Trace of requests (Mooncake JSON lines)." type:"existingfile" short:"t" xor:"trace"`
	Traces     string   `help:"Directory with the public traces; where conversation_trace.jsonl is not in it, a trace is generated." type:"path" xor:"trace" placeholder:"DIR"`
	Repeat     int      `help:"Repetitions of each row, each a process of its own (5 unless --quick)." short:"n"`
	Quick      bool     `help:"Short form: small inputs, one repetition. It shows that everything works, not how fast it is."`
	Out        string   `help:"Write index.json and index.svg into this directory." type:"path" short:"o" placeholder:"DIR"`
	CPUProfile string   `help:"Write ROW.pprof into this directory, of one more repetition of every row." name:"cpuprofile" type:"path" placeholder:"DIR"`
	JSON       bool     `help:"Print JSON instead of the table." name:"json"`
	Strict     bool     `help:"Exit code 1 if a figure misses the target that --json lists for it."`
}

// Help explains the rows and what can be done with the figures.
func (indexCmd) Help() string {
	return `Every row names its inputs and its unit, and shows the median and the
lowest and highest repetition. Answers are checked; a wrong one is exit code 1.

Examples:
  kvbench index --traces traces --out bench-out
  kvbench index --only decode --only holes -n 9
  kvbench index --quick
  kvbench index --only lane --repeat 1 --cpuprofile profiles && go tool pprof -top profiles/lane.pprof`
}

// Run measures, prints and writes.
func (c *indexCmd) Run(a *app) error {
	if c.Repeat < 0 {
		return fmt.Errorf("%w: --repeat %d, want at least 1", bench.ErrJob, c.Repeat)
	}
	if c.Repeat == 0 {
		c.Repeat = 5
		if c.Quick {
			c.Repeat = 1
		}
	}
	file := c.Trace
	if c.Traces != "" {
		if p := filepath.Join(c.Traces, oplist.Conversation); exists(p) {
			file = p
		}
	}
	if file == "" {
		fmt.Fprintln(a.stderr, "no trace given or found: it is generated, and figures are not those of the published list")
	}
	if c.Out != "" {
		if err := os.MkdirAll(c.Out, 0o755); err != nil {
			return fmt.Errorf("%w: --out: %w", bench.ErrJob, err)
		}
	}
	r, err := measure(a, indexbench.Measure, indexbench.Config{
		Only: c.Only, Trace: file, Repeat: c.Repeat, Quick: c.Quick, ProfileDir: c.CPUProfile, Spawn: indexbench.Self("child"),
	})
	if err != nil {
		return err
	}
	if c.Out != "" {
		if err := writeReport(a, r, c.Out, "index"); err != nil {
			return err
		}
	}
	err = printResult(a, r, c.JSON)
	if err == nil && c.Strict {
		return r.CheckTargets()
	}
	return err
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}
