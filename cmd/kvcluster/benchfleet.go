package main

import (
	"fmt"
	"os"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/bench/fleetbench"
)

type benchFleetCmd struct {
	Workers  []int         `help:"Fleet sizes, in ascending order." default:"200,2000"`
	Baseline string        `help:"Another kvcluster binary to compare with, in interleaved runs." type:"existingfile" placeholder:"FILE"`
	Repeat   int           `help:"Repetitions of each size, with fresh processes." default:"3" short:"n"`
	Quiet    time.Duration `help:"Pause between the last event and the idle measurement." default:"5s" name:"idle-after"`
	Idle     time.Duration `help:"Length of the idle measurement." default:"10s"`
	Arrivals int           `help:"Measure only the CPU per arrival, with this many workers that join Dynamo's file discovery one at a time." placeholder:"N"`
	JSON     bool          `help:"Print all runs as JSON." name:"json"`
}

// Help explains the figures.
func (benchFleetCmd) Help() string {
	return `Starts three nodes with default settings on loopback, and mock engines with replay that
hold about 130 blocks each. It registers the engines, measures idle CPU, /metrics and /dump,
unregisters as many workers as the smallest fleet has, and kills a node. CPU is the sum over
the nodes. A wrong response is exit code 1. Each engine needs about 7 file descriptors.

Examples:
  kvcluster bench fleet --baseline ./kvcluster-old
  kvcluster bench fleet --workers 50,500 --repeat 1
  kvcluster bench fleet --workers 100,2000 --arrivals 60`
}

// Run measures and prints.
func (c *benchFleetCmd) Run(a *app) error {
	self, err := os.Executable()
	if err != nil {
		return fmt.Errorf("find my own program: %w", err)
	}
	cfg := fleetbench.Config{Program: self, Baseline: c.Baseline, Workers: c.Workers, Repeat: c.Repeat, Quiet: c.Quiet, Idle: c.Idle, Arrivals: c.Arrivals}
	if err := cfg.Validate(); err != nil {
		return fmt.Errorf("%w: %w", errUsage, err)
	}
	var stop func()
	cfg.Progress, stop = benchProgress(a.stderr)
	r, err := fleetbench.Measure(a.ctx, cfg)
	stop()
	if err != nil {
		return err
	}
	if c.JSON {
		return writeJSON(a.stdout, r)
	}
	return r.Print(a.stdout)
}
