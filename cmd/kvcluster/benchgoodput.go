package main

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/goodput"
)

type benchGoodputCmd struct {
	Workloads  []string            `help:"Workloads: ${enum}." enum:"conversation,not-streamed,two-speeds,synthetic,shared-prefix,documents,hybrid,few-slots,one-small,coding,silent-chat,silent-coding,pool-chat,pool-coding,host-chat,host-coding,hot-documents,growing,shrinking" default:"conversation,not-streamed,two-speeds,synthetic,shared-prefix,documents,hybrid,few-slots,one-small,coding,silent-chat,silent-coding,pool-chat,pool-coding,host-chat,host-coding,hot-documents,growing,shrinking"`
	Policies   []goodput.Policy    `help:"Policies: ${enum}. kvcluster-exact tokenizes every request, at no cost. kvcluster-no-pool gives no credit for a pool. kvcluster-no-pulls names no source. kvcluster-no-queue holds no request. The rivals are formulas, not programs. Default: kvcluster and the rivals without a queue, or with --situations those with one." enum:"kvcluster,kvcluster-exact,kvcluster-no-pool,kvcluster-no-pulls,kvcluster-no-queue,kvcluster-0.3,least-requests,session-affinity,smg,llm-d,dynamo,lmetric,smg-queue,llm-d-queue,dynamo-queue,llm-d-agents,dynamo-agents"`
	Situations []goodput.Situation `help:"Overload the fleet in these ways, instead of searching for the goodput: ${enum}." enum:"batch,tenants,kill,deadlines,agents"`
	Batches    []string            `help:"Jobs of the situations batch, tenants and kill, by the resource that they exhaust: ${enum}. slow has two engines of eight slots, and drawn differs with each seed." enum:"slots,memory,prefill,slow,drawn" default:"slots,memory,prefill,slow"`
	Traces     string              `help:"Directory with conversation_trace.jsonl, synthetic_trace.jsonl and coding_sessions.jsonl. A missing one is generated." default:"." placeholder:"DIR"`
	Trace      string              `help:"Use this trace (Mooncake JSON lines) instead of --workloads, by default on 16 sparse engines." type:"existingfile" placeholder:"FILE"`
	Fleet      []string            `help:"Replace each workload's engines; repeat it for several kinds. The targets refer to the first." sep:"none" placeholder:"COUNT:KIND[,SETTING=VALUE...]"`
	Streamed   float64             `help:"Share of the requests that are streamed, 0 to 1. Routers see no first token of the others." default:"1"`
	Hybrid     bool                `help:"Give every workload a hybrid model, which resumes only at checkpoints."`
	HostTokens uint32              `help:"Give every engine a cache of this many tokens in host memory, for which it publishes no events; 0 = the workload's default." default:"0"`
	Pulls      bool                `help:"Let the host tiers publish events, and the engines pull from each other. A workload without a host tier gets ten times its device's cache."`
	PoolTokens uint32              `help:"Let the engines share a pool of this many tokens; 0 = the workload's default." default:"0"`
	Requests   int                 `help:"Requests in one simulation; 0 = the workload's default, or the whole --trace." default:"0"`
	Replicas   []int               `help:"Numbers of router replicas." default:"1,4"`
	Scales     []float64           `help:"Multiply the engines' times by each of these, and divide their memory by it." default:"1"`
	Seeds      []uint64            `help:"Seeds of the arrivals and the generated prompts; figures are means over them." default:"1,2,3,4,5"`
	FirstToken time.Duration       `help:"Target: the first token may take this much longer than an idle engine's prefill of the whole prompt." default:"1s"`
	Pace       float64             `help:"Target: later tokens may take this many times longer than on an idle engine." default:"4"`
	Parallel   int                 `help:"Workloads at a time; 0 = one for each core." default:"0"`
	Out        string              `help:"Write goodput.txt, goodput.json and the chart goodput.svg, or situations.json, into this directory." type:"path" placeholder:"DIR"`
}

// Help defines goodput and states the targets.
func (benchGoodputCmd) Help() string {
	return `Simulates engines that slow down with load, in virtual time, and searches each policy's goodput: the
highest load at which 90% of the requests meet both latency targets. Fails if kvcluster's goodput is more
than 5% below a rival's or 2% below kvcluster-exact's, kvcluster-no-pool's or kvcluster-no-pulls', or 3% below
kvcluster-no-queue's, or if its time to first token misses a target against kvcluster-0.3. On hot-documents,
growing and shrinking, it must be 10% above kvcluster-no-pulls'.

--situations measures the router's queue, and fails if a figure misses the target above its table:
  batch      chats beside a batch of 1, 3 and 10 times the requests that the fleet runs at once
  tenants    three tenants, each of which could fill the fleet
  kill       half of the engines die under a batch
  deadlines  --workloads at twice their goodput, with deadlines
  agents     a fixed number of coding agents, with twice the context that the caches hold

KIND in --fleet is dense or sparse. The settings are prefill (tokens a second), decode (passes a second
when idle), context (tokens of KV cache read a second), memory (tokens), slots, batch (tokens a pass),
load (tokens a second from a pool; 0 = it only writes to it), drafts (further tokens a pass, by
speculation) and noise (relative deviation of the times, 0 to 1).

Examples:
  kvcluster bench goodput --traces traces --out bench-out
  kvcluster bench goodput --workloads few-slots --seeds 1 --scales 1,0.5,2
  kvcluster bench goodput --situations batch --batches slots --fleet 2:dense,slots=8 --seeds 1
  kvcluster bench goodput --trace conversation_trace.jsonl --fleet 6:dense --fleet 2:dense,slots=32`
}

// Run prints the comparison and checks the targets.
func (c *benchGoodputCmd) Run(a *app) error {
	cfg, err := c.config()
	if err != nil {
		return fmt.Errorf("%w: %w", errUsage, err)
	}
	cfg.Log = a.log
	if len(c.Situations) > 0 {
		return c.runSituations(a, cfg)
	}
	report, err := goodput.Run(a.ctx, cfg.Config)
	if err != nil {
		return err
	}
	var table, figures, chart bytes.Buffer
	err = errors.Join(report.Print(&table), bench.WriteJSON(&figures, report), report.WriteSVG(&chart), report.Check())
	if c.Out != "" {
		for name, content := range map[string][]byte{"goodput.txt": table.Bytes(), "goodput.json": figures.Bytes(), "goodput.svg": chart.Bytes()} {
			err = errors.Join(err, os.WriteFile(filepath.Join(c.Out, name), content, 0o644))
		}
	}
	_, printErr := table.WriteTo(a.stdout)
	return errors.Join(err, printErr)
}

func (c *benchGoodputCmd) runSituations(a *app, cfg goodput.SituationConfig) error {
	figures, err := goodput.RunSituations(a.ctx, cfg)
	if err != nil {
		return err
	}
	if c.Out != "" {
		var text bytes.Buffer
		err = bench.WriteJSON(&text, figures)
		err = errors.Join(err, os.WriteFile(filepath.Join(c.Out, "situations.json"), text.Bytes(), 0o644))
	}
	fmt.Fprintln(a.stdout, "Modelled means over the seeds, by policy and number of replicas. All policies but kvcluster are formulas, not programs.")
	return errors.Join(err, figures.Print(a.stdout), figures.Check())
}

func (c *benchGoodputCmd) policies() []goodput.Policy {
	switch {
	case len(c.Policies) > 0:
		return c.Policies
	case len(c.Situations) > 0:
		return []goodput.Policy{
			goodput.Kvcluster, goodput.NoQueue, goodput.SMGQueue, goodput.LLMDQueue, goodput.DynamoQueue, goodput.LLMDAgents, goodput.DynamoAgents,
		}
	}
	return []goodput.Policy{goodput.Kvcluster, goodput.LeastRequests, goodput.Affinity, goodput.SMG, goodput.LLMD, goodput.Dynamo, goodput.LMetric}
}

func (c *benchGoodputCmd) config() (cfg goodput.SituationConfig, err error) {
	switch {
	case min(len(c.Workloads), len(c.Batches), len(c.Replicas), len(c.Scales), len(c.Seeds)) == 0:
		return cfg, errors.New("--workloads, --batches, --replicas, --scales and --seeds each need a value")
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
	cfg = goodput.SituationConfig{Situations: c.Situations, Batches: c.Batches, Traces: c.Traces}
	cfg.Config = goodput.Config{
		Policies: c.policies(), Replicas: c.Replicas, Scales: c.Scales, Seeds: c.Seeds, Targets: goodput.Targets{FirstToken: c.FirstToken, Pace: c.Pace},
		Curves: c.Out != "", Parallel: cmp.Or(c.Parallel, runtime.GOMAXPROCS(0)),
	}
	if cfg.Fleet, err = goodput.ParseFleet(c.Fleet); err != nil {
		return cfg, fmt.Errorf("--fleet: %w", err)
	}
	if cfg.Workloads, err = c.workloads(cfg); err != nil || c.Out == "" {
		return cfg, err
	}
	return cfg, os.MkdirAll(c.Out, 0o755)
}

func (c *benchGoodputCmd) workloads(cfg goodput.SituationConfig) (workloads []goodput.Workload, err error) {
	if len(c.Situations) > 0 && !slices.Contains(c.Situations, goodput.Deadlines) {
		return nil, nil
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
		if w.Streamed *= c.Streamed; cfg.Fleet != nil {
			w.Fleet = cfg.Fleet
		}
		w.Hybrid = w.Hybrid || c.Hybrid
		w.HostTokens = cmp.Or(int(c.HostTokens), w.HostTokens)
		w.PoolTokens = cmp.Or(int(c.PoolTokens), w.PoolTokens)
		if c.Pulls {
			w = w.WithPulls()
		}
		workloads = append(workloads, w)
	}
	return workloads, nil
}
