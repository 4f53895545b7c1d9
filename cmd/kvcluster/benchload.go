package main

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/driver"
	"github.com/kvcluster/kvcluster/chaos/bench/loadbench"
	"github.com/kvcluster/kvcluster/cluster/node/resources"
)

// benchCmd has the benchmarks that users run. The developers' are in chaos/bench/kvbench.
type benchCmd struct {
	Load    benchLoadCmd    `cmd:"" role:"register" help:"The load that your running cluster holds, with a mock fleet of your shape."`
	Goodput benchGoodputCmd `cmd:"" help:"The highest load within latency targets, for the routing policy and published formulas on simulated engines."`
}

type benchLoadCmd struct {
	serverFlags
	Workers      int           `help:"Workers in the fleet, with one rank each." default:"64"`
	BlockSize    int           `help:"Tokens per block, a power of two." default:"16"`
	CacheTokens  int           `help:"Tokens in each worker's cache." default:"131072"`
	PromptTokens int           `help:"Mean of the new tokens in a prompt. Lengths vary from a quarter to seven quarters of it." default:"4096"`
	OutputTokens int           `help:"Tokens that a request generates. Each block of them is one event batch." default:"384"`
	SystemPrompt bool          `help:"Begin every prompt with the same 1,024 tokens." default:"true" negatable:""`
	Requests     float64       `help:"Requests per second in the whole fleet. They cause the events." default:"64"`
	Queries      *float64      `help:"Queries per second, at least 20. Default: one per request." placeholder:"N"`
	Client       string        `help:"Kind of client: router (as the proxy, the picker and the Go client), tokens (JSON to /query) or hashes (JSON to /query_by_hash)." default:"router"`
	Raise        string        `help:"The rates to raise until a limit is met: both, queries, or none to play only the given load." default:"both"`
	MaxFactor    float64       `help:"Raise the rates to at most this multiple of the given ones." default:"1000"`
	Window       time.Duration `help:"Time for which the reported load must hold." default:"10s"`
	BindHost     string        `help:"IP address of the workers' sockets. Default: the one from which this machine reaches the first node." placeholder:"IP"`
	Advertise    string        `help:"Host at which the nodes reach those sockets, if an address translation lies between." placeholder:"HOST"`
	Force        bool          `help:"Run although the cluster has other workers. Their queries can lose scores meanwhile."`
	Clean        bool          `help:"Only remove the workers that killed runs have left."`
	Chart        string        `help:"Write the timeline to this SVG file. Default: the run's name, in the working directory." type:"path" placeholder:"FILE"`
	JSON         bool          `help:"Print the result and all steps as JSON." name:"json"`
}

// Help explains the result.
func (benchLoadCmd) Help() string {
	return `Registers mock workers under a model and a routing group of their own, fills their caches,
and plays their events beside checked queries. It raises the load until it fails, reports the
highest that held and the limit that was met, and unregisters the workers. A load holds if
99 % of the queries get a complete, exact response within half a second.

The nodes must be able to connect to this machine. A token needs the register role.
Every address in --server must respond. The clients tokens and hashes query only those.
The exit code is 1 if the given load did not hold, after a wrong score, or if memory ran low.

Examples:
  export KVCLUSTER_TOKEN_FILE=register.token
  kvcluster bench load --server 10.0.0.1
  kvcluster bench load -s 10.0.0.1 --workers 200 --cache-tokens 1000000 --prompt-tokens 13600 --requests 200
  kvcluster bench load -s 10.0.0.1,10.0.0.2,10.0.0.3 --client tokens --raise queries
  kvcluster bench load -s 10.0.0.1 --requests 500 --raise none --window 5m --json
  kvcluster bench load -s 10.0.0.1 --clean`
}

func (c *benchLoadCmd) config() (loadbench.Config, error) {
	cfg := loadbench.Config{
		Servers:      c.Server,
		BindHost:     c.BindHost,
		Advertise:    c.Advertise,
		Force:        c.Force,
		Cores:        resources.Cores(),
		Workers:      c.Workers,
		BlockSize:    c.BlockSize,
		CacheTokens:  c.CacheTokens,
		PromptTokens: c.PromptTokens,
		OutputTokens: c.OutputTokens,
		SystemPrompt: c.SystemPrompt,
		Load:         loadbench.Load{Requests: c.Requests, Queries: max(c.Requests, loadbench.MinQueries)},
		Client:       c.Client,
		Raise:        c.Raise,
		MaxFactor:    c.MaxFactor,
		Window:       c.Window,
	}
	if c.Queries != nil {
		cfg.Queries = *c.Queries
	}
	if err := cfg.Validate(); err != nil {
		return cfg, fmt.Errorf("%w: %w", errUsage, err)
	}
	if c.BindHost != "" && net.ParseIP(c.BindHost) == nil {
		return cfg, fmt.Errorf("%w: --bind-host is %q, expected an IP address of this machine", errUsage, c.BindHost)
	}
	if _, _, err := net.SplitHostPort(c.Advertise); err == nil {
		return cfg, fmt.Errorf("%w: --advertise is %q, expected a host without a scheme or a port", errUsage, c.Advertise)
	}
	if err := unix.Access(filepath.Dir(c.Chart), unix.W_OK); c.Chart != "" && err != nil {
		return cfg, fmt.Errorf("%w: --chart is %q, expected a file in a writable directory: %w", errUsage, c.Chart, err)
	}
	if info, err := os.Stat(c.Chart); err == nil && info.IsDir() {
		return cfg, fmt.Errorf("%w: --chart %q is a directory, expected a file", errUsage, c.Chart)
	}
	_, err := c.client() // checks the connection flags
	if err == nil {
		cfg.Options, err = c.clientOptions(c.Timeout)
	}
	return cfg, err
}

// Run measures and prints.
func (c *benchLoadCmd) Run(a *app) error {
	cfg, err := c.config()
	if err != nil {
		return err
	}
	// Ctrl-C also ends the reader of a pipe, and the next line of progress must not end the clean-up.
	signal.Ignore(syscall.SIGPIPE)
	if c.Clean {
		return bench.Run(a.ctx, func(s *bench.Scenario) { loadbench.Clean(s, cfg, a.stdout) })
	}
	ctx, stop := bench.ShowProgress(a.ctx, a.stderr)
	r, err := loadbench.Measure(ctx, cfg, a.stderr)
	stop()
	if errors.Is(err, driver.ErrWorkersLeft) { // main does not print the error of an interrupted benchmark
		fmt.Fprintf(a.stderr, "The workers of %s may still be registered. Remove them with: kvcluster bench load --clean\n", r.Name)
	}
	if len(r.Steps) == 0 && r.Limit == nil {
		return err
	}
	if c.JSON {
		err = errors.Join(err, bench.WriteJSON(a.stdout, r))
	} else {
		err = errors.Join(err, r.Print(a.stdout))
	}
	return errors.Join(err, c.writeChart(a, r))
}

func (c *benchLoadCmd) writeChart(a *app, r *loadbench.Result) error {
	chart := r.Chart()
	if chart == nil {
		return nil
	}
	file := cmp.Or(c.Chart, r.Name+".svg")
	if err := os.WriteFile(file, chart, 0o644); err != nil {
		// The working directory of a container is often read-only, which must not fail a run.
		if c.Chart == "" {
			fmt.Fprintf(a.stderr, "no chart: %v; choose a file with --chart\n", err)
			return nil
		}
		return fmt.Errorf("write the chart: %w", err)
	}
	fmt.Fprintln(a.stderr, "chart:", file)
	return nil
}
