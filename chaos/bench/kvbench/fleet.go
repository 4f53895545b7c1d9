package main

import (
	"errors"
	"fmt"
	"net"
	"os"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/fleetbench"
)

type fleetCmd struct {
	Workers     []int         `help:"Fleet sizes, in ascending order." default:"200,2000"`
	Baseline    string        `help:"Another kvcluster binary to compare with, in interleaved runs." type:"existingfile" placeholder:"FILE"`
	Repeat      int           `help:"Repetitions of each size, with fresh processes." default:"3" short:"n"`
	Phases      []string      `help:"The phases to run, or all. Default: idle,metrics,dump,unregister,kill." placeholder:"NAME"`
	CacheBlocks int           `help:"Blocks in each worker's cache, beside the 64 of the system prompt." default:"64"`
	Prompts     []string      `help:"Kinds of prompt to compare: shared (below one system prompt) and own (with their own first blocks)." default:"shared"`
	EventRate   float64       `help:"Event batches per worker and second." default:"0.1"`
	QueryRate   float64       `help:"Queries per second. The phases tools and churn send ten times as many." default:"50"`
	Window      time.Duration `help:"Time without a change after which the cluster is at rest, and length of each side of a CPU comparison." default:"5s"`
	RestTimeout time.Duration `help:"Limit for each wait for the cluster." default:"5m"`
	Keep        string        `help:"Save the nodes' logs, and their CPU profiles of each phase, in this directory. Profiling costs some CPU." type:"path" placeholder:"DIR"`
	Quiet       time.Duration `help:"Pause between the last event and the idle measurement." default:"5s" name:"idle-after"`
	Idle        time.Duration `help:"Length of the idle measurement." default:"10s"`
	Arrivals    int           `help:"Measure only the CPU per arrival, with this many workers that join Dynamo's file discovery one at a time." placeholder:"N"`
	JSON        bool          `help:"Print all runs as JSON." name:"json"`
}

// Help explains the figures.
func (fleetCmd) Help() string {
	return `Starts three nodes with default settings on loopback, registers mock engines with replay,
and runs the selected phases in this order. Events and checked queries run meanwhile.

  memory      a node's memory and open files per worker with an empty cache
  usage       time of import, of each route and command, and of a start from snapshots
  register    the whole fleet registers; all later phases include this one
  idle, metrics, dump   CPU without traffic, of /metrics, and of /dump
  tools       time and size of /status, /workers, /metrics and kvcluster status
  queries     CPU of a further query, at 10 and 30 times --query-rate
  add         CPU of one registration
  churn       CPU of a query while ten workers a second come or go
  proxy       CPU of a request through kvcluster proxy, with the nodes' part
  unregister  as many workers as the smallest fleet has leave
  kill, return    a node is killed, and starts again
  join        a fourth node joins
  stop, restart   a node gets SIGTERM, and starts again
  replace     new engines replace a tenth of the fleet, at most 20 a second

CPU is the sum over the nodes. The exit code is 1 after a wrong response, if the cluster
does not come to rest, or if it blames a healthy node. The mock engines run in processes
of up to 2,500, and each engine needs up to 7 file descriptors.

Examples:
  kvbench fleet --baseline ./kvcluster-old
  kvbench fleet --workers 1000,10000 --repeat 1 --phases add,kill,join,replace
  kvbench fleet --workers 2000 --cache-blocks 62500 --prompts shared,own --phases kill,stop
  kvbench fleet --workers 100,2000 --arrivals 60`
}

// Run measures and prints.
func (c *fleetCmd) Run(a *app) error {
	cfg := fleetbench.Config{
		Program:     a.binary,
		Harness:     a.harness,
		Baseline:    c.Baseline,
		Workers:     c.Workers,
		Repeat:      c.Repeat,
		Phases:      c.Phases,
		Arrivals:    c.Arrivals,
		CacheBlocks: c.CacheBlocks,
		Prompts:     c.Prompts,
		EventRate:   c.EventRate,
		QueryRate:   c.QueryRate,
		Quiet:       c.Quiet,
		Idle:        c.Idle,
		Window:      c.Window,
		Timeout:     c.RestTimeout,
		Keep:        c.Keep,
		Finished:    func(summary string) { fmt.Fprintln(a.stderr, summary) },
	}
	r, err := measure(a, fleetbench.Measure, cfg)
	if r == nil {
		return err
	}
	return errors.Join(err, printResult(a, r, c.JSON))
}

type generatorCmd struct{}

// Run serves the socket that is its standard input.
func (generatorCmd) Run(a *app) error {
	conn, err := net.FileConn(os.Stdin)
	if err != nil {
		return fmt.Errorf("%w: only kvbench fleet starts this command: %w", bench.ErrJob, err)
	}
	return fleetbench.ServeGenerator(a.ctx, conn)
}

type sizeCmd struct {
	Blocks         []int `help:"Numbers of held blocks, ascending. 100 million take about 8 GiB." default:"10000000,100000000"`
	Repeat         int   `help:"Repetitions, with fresh processes." default:"3" short:"n"`
	OwnFirstBlocks bool  `help:"Begin every prompt with its own block, instead of one system prompt."`
	JSON           bool  `help:"Print all runs as JSON." name:"json"`
}

// Help explains the figures.
func (sizeCmd) Help() string {
	return `Fills three nodes on loopback, kills one and starts it again. A growth of 1 means that a
figure grew as fast as the data.

Examples:
  kvbench size --blocks 1000000,10000000 --repeat 1`
}

// Run measures and prints.
func (c *sizeCmd) Run(a *app) error {
	r, err := measure(a, fleetbench.MeasureSize, fleetbench.SizeConfig{
		Command:        []string{a.binary},
		Blocks:         c.Blocks,
		Repeat:         c.Repeat,
		Settle:         14 * time.Second,
		OwnFirstBlocks: c.OwnFirstBlocks,
	})
	if err != nil {
		return err
	}
	return printResult(a, r, c.JSON)
}
