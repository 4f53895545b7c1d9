package main

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/kvcluster/kvcluster/chaos/bench/routebench"
)

type benchRoutersCmd struct {
	Routers        []routebench.Policy `help:"Routers to compare: ${enum}." enum:"round-robin,true-caches,proxy,envoy,smg,smg-sticky,vllm-router-kv,vllm-router-cache" default:"round-robin,proxy,envoy,smg,smg-sticky,vllm-router-kv,vllm-router-cache"`
	Workloads      []string            `help:"Workloads: ${enum}. The first two need --traces." enum:"conversation,synthetic,agents,generated" default:"conversation,synthetic,agents"`
	Setups         []routebench.Setup  `help:"One router, four, or four that restart halfway." enum:"one,four,restart" default:"one,four,restart"`
	Traces         string              `help:"Directory with Mooncake's conversation_trace.jsonl and synthetic_trace.jsonl." default:"." placeholder:"DIR"`
	Requests       int                 `help:"Replay only this many requests; 0 = the whole trace, or 4000 generated ones." default:"0"`
	Loads          []float64           `help:"Pace each trace so that it needs this share of the engines' time with a perfect cache; 0.6 is near saturation, and 0 keeps the trace's pace." default:"0.1,0.6"`
	Repeat         int                 `help:"Replays of each case; the table shows their spread." default:"1"`
	Speeds         []float64           `help:"Replay at most this many times faster than the trace; 0 = no limit. Several values show the effect of speed." default:"10"`
	Parallel       int                 `help:"Replays at a time." default:"4"`
	Engines        int                 `help:"Number of mock engines." default:"16"`
	Capacity       int                 `help:"Cache size of one engine, in blocks of 16 tokens." default:"65536"`
	Out            string              `help:"Write routers.txt and the chart routers.svg into this directory." type:"path" placeholder:"DIR"`
	routerPrograms `embed:""`
}

// routerPrograms locates the routers that a benchmark starts.
type routerPrograms struct {
	Flags       map[string]string `help:"Additional flags for a router, as in smg='--cache-threshold 0.1'." placeholder:"ROUTER=FLAGS"`
	Rivals      string            `help:"Directory with smg and vllm-router." default:"bin/.routers/bin" placeholder:"DIR"`
	Envoy       string            `help:"Envoy's executable." default:"bin/.envoy/bin/envoy" placeholder:"FILE"`
	EnvoyConfig string            `help:"Envoy's configuration." default:"deploy/envoy.yaml" placeholder:"FILE"`
}

func (c *routerPrograms) programs(routers []routebench.Policy) (p routebench.Programs, err error) {
	p = routebench.Programs{Rivals: c.Rivals, Envoy: c.Envoy, EnvoyConfig: c.EnvoyConfig, Flags: map[routebench.Policy][]string{}}
	for name, flags := range c.Flags {
		if !slices.Contains(routers, routebench.Policy(name)) {
			return p, fmt.Errorf("--flags names %q, which is not in --routers", name)
		}
		p.Flags[routebench.Policy(name)] = strings.Fields(flags)
	}
	p.Kvcluster, err = os.Executable()
	return p, err
}

// Help states the targets.
func (benchRoutersCmd) Help() string {
	return `Sends the same chats through each router to mock engines. Times are those at the client, and
include the modelled time of each tokenizing that it waits for. Fails if kvcluster's median
time to first token is more than 5% above the best rival's, or if the picker's reuse is more than one
point from the proxy's. The rivals run only where loopback is the only interface;
"make bench-routers" installs them and creates such a network namespace.

Examples:
  kvcluster bench routers --routers round-robin,proxy --workloads agents --speeds 0
  kvcluster bench routers --routers proxy --traces traces --requests 600 --loads 0.6 --repeat 3`
}

// Run prints the comparison and checks the targets.
func (c *benchRoutersCmd) Run(a *app) error {
	m, err := c.matrix()
	if err != nil {
		return fmt.Errorf("%w: %w", errUsage, err)
	}
	m.Log = a.log
	rows, failed := routebench.Compare(a.ctx, m)
	if len(rows) == 0 {
		return failed
	}
	var table, chart bytes.Buffer
	err = errors.Join(failed, rows.Print(&table), rows.WriteSVG(&chart), rows.Check())
	if c.Out != "" {
		err = errors.Join(err,
			os.WriteFile(filepath.Join(c.Out, "routers.txt"), table.Bytes(), 0o644), os.WriteFile(filepath.Join(c.Out, "routers.svg"), chart.Bytes(), 0o644))
	}
	_, printErr := table.WriteTo(a.stdout)
	return errors.Join(err, printErr)
}

func (c *benchRoutersCmd) matrix() (m routebench.Matrix, err error) {
	if c.Engines < 1 || c.Engines > 256 || c.Capacity < 1 || c.Parallel < 1 || c.Repeat < 1 || c.Repeat > 100 || c.Requests < 0 {
		return m, errors.New("--engines must be 1 to 256, --repeat 1 to 100, --capacity and --parallel at least 1, and --requests at least 0")
	}
	if min(len(c.Routers), len(c.Workloads), len(c.Setups), len(c.Loads), len(c.Speeds)) == 0 {
		return m, errors.New("--routers, --workloads, --setups, --loads and --speeds each need a value")
	}
	if slices.ContainsFunc(c.Speeds, func(s float64) bool { return !(s == 0 || s >= 1) }) {
		return m, fmt.Errorf("invalid --speeds %v: expected 0, or 1 and above", c.Speeds)
	}
	if !(slices.Min(c.Loads) >= 0 && slices.Max(c.Loads) <= 2) {
		return m, fmt.Errorf("invalid --loads %v: expected 0 to 2", c.Loads)
	}
	m = routebench.Matrix{
		Setups: c.Setups, Policies: c.Routers, Speeds: c.Speeds, Repeats: c.Repeat, Parallel: c.Parallel, Engines: c.Engines, Capacity: c.Capacity,
	}
	if m.Programs, err = c.programs(c.Routers); err != nil {
		return m, err
	}
	for _, name := range c.Workloads {
		w, err := routebench.LoadWorkload(name, c.Traces, c.Requests)
		if err != nil {
			return m, fmt.Errorf("%w; set --traces, or use --workloads generated,agents", err)
		}
		for _, load := range c.Loads {
			paced, err := w.AtLoad(load, c.Engines)
			if err != nil {
				return m, fmt.Errorf("--loads: workload %s: %w", name, err)
			}
			m.Workloads = append(m.Workloads, paced)
		}
	}
	if c.Out != "" {
		if err := os.MkdirAll(c.Out, 0o755); err != nil {
			return m, fmt.Errorf("--out: %w", err)
		}
	}
	return m, nil
}
