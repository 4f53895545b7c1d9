package main

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/goodput"
	"github.com/kvcluster/kvcluster/chaos/bench/indexbench"
	"github.com/kvcluster/kvcluster/chaos/bench/report"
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

type benchIndexCmd struct {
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
func (benchIndexCmd) Help() string {
	return `Every row names its inputs and its unit, and shows the median and the
lowest and highest repetition. Answers are checked; a wrong one is exit code 1.

Examples:
  kvcluster bench index --traces traces --out bench-out
  kvcluster bench index --only decode --only holes -n 9
  kvcluster bench index --quick
  kvcluster bench index --only lane --repeat 1 --cpuprofile profiles && go tool pprof -top profiles/lane.pprof`
}

// Run measures, prints and writes.
func (c *benchIndexCmd) Run(a *app) error {
	if c.Repeat < 0 {
		return fmt.Errorf("%w: --repeat %d, want at least 1", errUsage, c.Repeat)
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
			return fmt.Errorf("%w: --out: %w", errUsage, err)
		}
	}
	r, err := measure(a, indexbench.Measure, indexbench.Config{
		Only: c.Only, Trace: file, Repeat: c.Repeat, Quick: c.Quick, ProfileDir: c.CPUProfile, Spawn: indexbench.Self("bench", "child"),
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

// writeReport writes NAME.json and the chart NAME.svg into dir.
func writeReport(a *app, r *report.Report, dir, name string) error {
	for _, f := range []struct {
		name  string
		write func(io.Writer) error
	}{
		{name + ".json", func(w io.Writer) error { return writeJSON(w, r) }},
		{name + ".svg", r.WriteSVG},
	} {
		path := filepath.Join(dir, f.name)
		w, err := os.Create(path)
		if err != nil {
			return fmt.Errorf("write report: %w", err)
		}
		if err := errors.Join(f.write(w), w.Close()); err != nil {
			return fmt.Errorf("write report %s: %w", path, err)
		}
		fmt.Fprintln(a.stderr, "wrote", path)
	}
	return nil
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

type benchGoodputCmd struct {
	Workloads  []string         `help:"Workloads: ${enum}." enum:"conversation,not-streamed,two-speeds,synthetic,shared-prefix,documents,hybrid,few-slots,one-small,coding,silent-chat,silent-coding,pool-chat,pool-coding" default:"conversation,not-streamed,two-speeds,synthetic,shared-prefix,documents,hybrid,few-slots,one-small,coding,silent-chat,silent-coding,pool-chat,pool-coding"`
	Policies   []goodput.Policy `help:"Policies: ${enum}. kvcluster-exact tokenizes every request, at no cost. kvcluster-no-pool gives no credit for a pool. The rivals are formulas, not programs." enum:"kvcluster,kvcluster-exact,kvcluster-no-pool,kvcluster-0.3,least-requests,session-affinity,smg,llm-d,dynamo,lmetric" default:"kvcluster,least-requests,session-affinity,smg,llm-d,dynamo,lmetric"`
	Traces     string           `help:"Directory with conversation_trace.jsonl, synthetic_trace.jsonl and coding_sessions.jsonl. A missing one is generated." default:"." placeholder:"DIR"`
	Trace      string           `help:"Use this trace (Mooncake JSON lines) instead of --workloads, by default on 16 sparse engines." type:"existingfile" placeholder:"FILE"`
	Fleet      []string         `help:"Replace each workload's engines; repeat it for several kinds. The targets refer to the first." sep:"none" placeholder:"COUNT:KIND[,SETTING=VALUE...]"`
	Streamed   float64          `help:"Share of the requests that are streamed, 0 to 1. Routers see no first token of the others." default:"1"`
	Hybrid     bool             `help:"Give every workload a hybrid model, which resumes only at checkpoints."`
	HostTokens uint32           `help:"Give every engine a cache of this many tokens in host memory, for which it publishes no events; 0 = the workload's default." default:"0"`
	PoolTokens uint32           `help:"Let the engines share a pool of this many tokens; 0 = the workload's default." default:"0"`
	Requests   int              `help:"Requests in one simulation; 0 = the workload's default, or the whole --trace." default:"0"`
	Replicas   []int            `help:"Numbers of router replicas." default:"1,4"`
	Scales     []float64        `help:"Multiply the engines' times by each of these, and divide their memory by it." default:"1"`
	Seeds      []uint64         `help:"Seeds of the arrivals and the generated prompts; figures are means over them." default:"1,2,3,4,5"`
	FirstToken time.Duration    `help:"Target: the first token may take this much longer than an idle engine's prefill of the whole prompt." default:"1s"`
	Pace       float64          `help:"Target: later tokens may take this many times longer than on an idle engine." default:"4"`
	Parallel   int              `help:"Workloads at a time; 0 = one for each core." default:"0"`
	Out        string           `help:"Write goodput.txt, goodput.json and the chart goodput.svg into this directory." type:"path" placeholder:"DIR"`
}

// Help defines goodput and states the targets.
func (benchGoodputCmd) Help() string {
	return `Simulates engines that slow down with load, in virtual time, and searches each policy's goodput: the
highest load at which 90% of the requests meet both latency targets. Fails if kvcluster's goodput is more
than 5% below a rival's or 2% below kvcluster-exact's or kvcluster-no-pool's, or if its time to first
token misses a target against kvcluster-0.3.

KIND in --fleet is dense or sparse. The settings are prefill (tokens a second), decode (passes a second
when idle), context (tokens of KV cache read a second), memory (tokens), slots, batch (tokens a pass),
load (tokens a second from a pool; 0 = it only writes to it), drafts (further tokens a pass, by
speculation) and noise (relative deviation of the times, 0 to 1).

Examples:
  kvcluster bench goodput --traces traces --out bench-out
  kvcluster bench goodput --workloads few-slots --seeds 1 --scales 1,0.5,2
  kvcluster bench goodput --trace conversation_trace.jsonl --fleet 6:dense --fleet 2:dense,slots=32`
}

// Run prints the comparison and checks the targets.
func (c *benchGoodputCmd) Run(a *app) error {
	cfg, err := c.config()
	if err != nil {
		return fmt.Errorf("%w: %w", errUsage, err)
	}
	cfg.Log = a.log
	report, err := goodput.Run(a.ctx, cfg)
	if err != nil {
		return err
	}
	var table, figures, chart bytes.Buffer
	err = errors.Join(report.Print(&table), writeJSON(&figures, report), report.WriteSVG(&chart), report.Check())
	if c.Out != "" {
		for name, content := range map[string][]byte{"goodput.txt": table.Bytes(), "goodput.json": figures.Bytes(), "goodput.svg": chart.Bytes()} {
			err = errors.Join(err, os.WriteFile(filepath.Join(c.Out, name), content, 0o644))
		}
	}
	_, printErr := table.WriteTo(a.stdout)
	return errors.Join(err, printErr)
}

func (c *benchGoodputCmd) config() (cfg goodput.Config, err error) {
	switch {
	case min(len(c.Workloads), len(c.Policies), len(c.Replicas), len(c.Scales), len(c.Seeds)) == 0:
		return cfg, errors.New("--workloads, --policies, --replicas, --scales and --seeds each need a value")
	case slices.Min(c.Replicas) < 1 || slices.Max(c.Replicas) > 64:
		return cfg, fmt.Errorf("invalid --replicas %v: expected 1 to 64", c.Replicas)
	case !(slices.Min(c.Scales) >= 0.1 && slices.Max(c.Scales) <= 10):
		return cfg, fmt.Errorf("invalid --scales %v: expected 0.1 to 10", c.Scales)
	case !(c.Streamed >= 0 && c.Streamed <= 1):
		return cfg, fmt.Errorf("invalid --streamed %v: expected 0 to 1", c.Streamed)
	case c.Requests < 0 || c.Requests > 1_000_000 || c.Parallel < 0:
		return cfg, errors.New("--requests must be 0 to 1000000, and --parallel at least 0")
	case c.FirstToken <= 0 || c.FirstToken > time.Hour || !(c.Pace >= 1 && c.Pace <= 1000):
		return cfg, errors.New("--first-token must be above 0 and at most 1h, and --pace 1 to 1000")
	}
	cfg = goodput.Config{
		Policies: c.Policies, Replicas: c.Replicas, Scales: c.Scales, Seeds: c.Seeds, Targets: goodput.Targets{FirstToken: c.FirstToken, Pace: c.Pace},
		Curves: c.Out != "", Parallel: cmp.Or(c.Parallel, runtime.GOMAXPROCS(0)),
	}
	if cfg.Workloads, err = c.workloads(); err != nil || c.Out == "" {
		return cfg, err
	}
	return cfg, os.MkdirAll(c.Out, 0o755)
}

func (c *benchGoodputCmd) workloads() (workloads []goodput.Workload, err error) {
	fleet, err := goodput.ParseFleet(c.Fleet)
	if err != nil {
		return nil, fmt.Errorf("--fleet: %w", err)
	}
	names, load := c.Workloads, func(name string, requests int) (goodput.Workload, error) {
		return goodput.LoadWorkload(name, c.Traces, requests)
	}
	if c.Trace != "" {
		names, load = []string{c.Trace}, goodput.TraceWorkload
	}
	for _, name := range names {
		w, err := load(name, c.Requests)
		if err != nil {
			return nil, err
		}
		if w.Streamed *= c.Streamed; fleet != nil {
			w.Fleet = fleet
		}
		w.Hybrid = w.Hybrid || c.Hybrid
		w.HostTokens = cmp.Or(int(c.HostTokens), w.HostTokens)
		w.PoolTokens = cmp.Or(int(c.PoolTokens), w.PoolTokens)
		workloads = append(workloads, w)
	}
	return workloads, nil
}
