package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"sync/atomic"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/indexbench"
	"github.com/kvcluster/kvcluster/chaos/mock/trace"
	"github.com/kvcluster/kvcluster/chaos/oplist"
)

type benchCmd struct {
	Load      benchLoadCmd      `cmd:"" role:"register" help:"The load that your running cluster holds, with a mock fleet of your shape."`
	Oplist    benchOplistCmd    `cmd:"" help:"The common op list: rate, query latency and memory, beside a plain index of Go maps."`
	Index     benchIndexCmd     `cmd:"" help:"All measures of the index: op list, lane, open-loop replay, shapes that could collapse."`
	Realtime  benchRealtimeCmd  `cmd:"" help:"2,000 workers in real time: cores, memory, lag and latency of nodes, and CPU of the proxy and the picker."`
	Release   benchReleaseCmd   `cmd:"" help:"Ingest CPU, query CPU and query latency beside another kvcluster binary."`
	Fleet     benchFleetCmd     `cmd:"" help:"Registration, failover, join, stop, rollout, memory and tools on three nodes with thousands of workers."`
	Streams   benchStreamsCmd   `cmd:"" help:"CPU per streamed request of the proxy and the picker beside smg."`
	Goodput   benchGoodputCmd   `cmd:"" help:"The highest load within latency targets, for the routing policy and published formulas on simulated engines."`
	Peer      benchPeerCmd      `cmd:"" help:"Ingest rate, memory, query CPU and lag beside Dynamo's standalone indexer and smg's chain index."`
	Size      benchSizeCmd      `cmd:"" help:"Failover time, restart time and peak memory with 10 and 100 million held blocks."`
	Floor     benchFloorCmd     `cmd:"" hidden:"" help:"The trivial server of the served rows."`
	Generator benchGeneratorCmd `cmd:"" hidden:"" help:"The mock engines of bench fleet."`
	Child     benchChildCmd     `cmd:"" hidden:"" help:"One repetition, described on standard input."`
}

type benchOplistCmd struct {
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
func (benchOplistCmd) Help() string {
	return `Every answer is checked; a wrong one is exit code 1. Rates are block operations
(hashes queried, stored, removed) a CPU second of the process.

Examples:
  kvcluster bench oplist --trace conversation_trace.jsonl
  kvcluster bench oplist --trace conversation_trace.jsonl --d 1 --w 16 --cap 2048 --repeat 9 --json
  kvcluster bench oplist --repeat 1 --no-baseline --cpuprofile cpu.out`
}

// Run measures and prints.
func (c *benchOplistCmd) Run(a *app) error {
	if c.Repeat < 1 {
		return fmt.Errorf("%w: --repeat %d, want at least 1", errUsage, c.Repeat)
	}
	cfg := oplist.Config{Copies: c.D, Workers: c.W, Capacity: c.Cap}
	if err := cfg.Validate(); err != nil {
		return fmt.Errorf("%w: %w", errUsage, err)
	}
	if c.Trace == "" {
		fmt.Fprintln(a.stderr, "no --trace given: the list is generated, and is not the published one")
	}
	r, err := measure(a, indexbench.MeasureOplist, indexbench.OplistConfig{
		List: cfg, Trace: c.Trace, Repeat: c.Repeat, NoBaseline: c.NoBaseline, CPUProfile: c.CPUProfile, Spawn: indexbench.Self("bench", "child"),
	})
	if err != nil {
		return err
	}
	return printResult(a, &r, c.JSON)
}

// measure runs a benchmark, and shows its progress.
func measure[Config, Result any](a *app, benchmark func(context.Context, Config) (Result, error), config Config) (Result, error) {
	now, stop := benchProgress(a.stderr)
	defer stop()
	result, err := benchmark(bench.WithProgress(a.ctx, now), config)
	if errors.Is(err, bench.ErrJob) || errors.Is(err, trace.ErrRange) {
		err = fmt.Errorf("%w: %w", errUsage, err)
	}
	return result, err
}

func printResult(a *app, result interface{ Print(io.Writer) error }, asJSON bool) error {
	if asJSON {
		return writeJSON(a.stdout, result)
	}
	return result.Print(a.stdout)
}

type benchChildCmd struct{}

// Run serves one job.
func (benchChildCmd) Run(a *app) error { return indexbench.ServeJob(a.ctx, os.Stdin, a.stdout) }

func writeJSON(w io.Writer, v any) error {
	e := json.NewEncoder(w)
	e.SetIndent("", "  ")
	return e.Encode(v)
}

// benchProgress writes every two seconds what is being measured.
func benchProgress(w io.Writer) (now func(string), stop func()) {
	var doing atomic.Pointer[string]
	doing.Store(new(string))
	return func(s string) { doing.Store(&s) }, progress(w, func() string { return *doing.Load() })
}
