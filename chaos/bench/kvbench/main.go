// Command kvbench runs the developers' benchmarks. `make bench NAME=...` builds it, and installs what a benchmark needs.
// The benchmarks that users run, load and goodput, are commands of kvcluster itself.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"runtime/debug"
	"syscall"

	"github.com/alecthomas/kong"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/mock/trace"
)

const (
	exitOK     = 0
	exitFailed = 1
	exitUsage  = 2
)

type commands struct {
	Binary string `help:"The kvcluster binary to measure. oplist and index measure the packages in this program instead." default:"bin/kvcluster" type:"path" placeholder:"FILE"`

	Oplist    oplistCmd    `cmd:"" help:"The common op list: rate, query latency and memory, beside a plain index of Go maps."`
	Index     indexCmd     `cmd:"" help:"All measures of the index: op list, lane, open-loop replay, shapes that could collapse."`
	Realtime  realtimeCmd  `cmd:"" help:"2,000 workers in real time: cores, memory, lag and latency of nodes, and CPU of the proxy and the picker."`
	Scale     scaleCmd     `cmd:"" help:"CPU of one node over that of the busiest of 8 and 32, with slowed clocks."`
	Release   releaseCmd   `cmd:"" help:"Ingest CPU, query CPU and query latency beside another kvcluster binary."`
	Fleet     fleetCmd     `cmd:"" help:"Registration, failover, join, stop, rollout, memory and tools on three nodes with thousands of workers."`
	Streams   streamsCmd   `cmd:"" help:"CPU per streamed request of the proxy and the picker beside smg."`
	Queue     queueCmd     `cmd:"" help:"Chat beside a batch, the shares of tenants and the death of an engine, through proxies in front of slow engines."`
	Peer      peerCmd      `cmd:"" help:"Ingest rate, memory, query CPU and lag beside Dynamo's standalone indexer and smg's chain index."`
	Size      sizeCmd      `cmd:"" help:"Failover time, restart time and peak memory with 10 and 100 million held blocks."`
	Floor     floorCmd     `cmd:"" hidden:"" help:"The trivial server of the served rows."`
	Generator generatorCmd `cmd:"" hidden:"" help:"The mock engines of fleet."`
	Child     childCmd     `cmd:"" hidden:"" help:"One repetition, described on standard input."`
}

// app is the environment that every command's Run receives.
type app struct {
	ctx     context.Context
	stdout  io.Writer
	stderr  io.Writer
	binary  string // the kvcluster under test
	harness string // this program, which starts itself for the hidden commands
}

// gcPercent is that of kvcluster, so that the index in this process costs what it costs in a node.
const gcPercent = 400

func main() {
	if os.Getenv("GOGC") == "" {
		debug.SetGCPercent(gcPercent)
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	code := run(ctx, os.Args[1:], os.Stdout, os.Stderr)
	stop()
	os.Exit(code)
}

// run is main without the process. It returns the exit code.
func run(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	var c commands
	helped := false
	parser := kong.Must(&c, kong.Name("kvbench"), kong.Writers(stdout, stderr), kong.Exit(func(int) { helped = true }),
		kong.ConfigureHelp(kong.HelpOptions{Compact: true}))
	command, err := parser.Parse(args)
	if helped {
		return exitOK
	}
	if err != nil {
		fmt.Fprintln(stderr, "kvbench:", err)
		return exitUsage
	}
	harness, err := os.Executable()
	if err == nil {
		err = command.Run(&app{ctx: ctx, stdout: stdout, stderr: stderr, binary: c.Binary, harness: harness})
	}
	if ctx.Err() != nil {
		err = errors.New("the benchmark was interrupted; any results are incomplete")
	}
	if err != nil {
		fmt.Fprintln(stderr, "kvbench:", err)
	}
	return exitCode(err)
}

func exitCode(err error) int {
	switch {
	case err == nil:
		return exitOK
	case errors.Is(err, bench.ErrJob), errors.Is(err, trace.ErrRange):
		return exitUsage
	}
	return exitFailed
}
