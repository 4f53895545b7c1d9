package main

import (
	"fmt"
	"os"

	"github.com/kvcluster/kvcluster/chaos/bench/clusterbench"
)

type benchClusterCmd struct {
	Nodes         []int   `help:"Numbers of node processes to measure; the first is what the others are compared with." default:"1,2,4,8"`
	Replicas      int     `help:"Owners of every partition." default:"2"`
	Repeat        int     `help:"Repetitions of each size, with fresh processes." default:"3" short:"n"`
	Blocks        int     `help:"Blocks that the mock engines store, about. A shorter trace is repeated with new conversations." default:"12000000"`
	Workers       int     `help:"Mock engines." default:"256"`
	BlockSize     int     `help:"Tokens per block." default:"16"`
	Capacity      int     `help:"Blocks in the cache of each engine." default:"16384"`
	Lanes         int     `help:"Index lanes of each node." default:"1"`
	Prompts       []int   `help:"Give the requests system prompts with these shares, for example 46,39,15."`
	ChangePrompts bool    `help:"Replace those system prompts with others in the middle of the trace."`
	NoApart       bool    `help:"Skip the comparison with as many nodes that are not a cluster." name:"no-apart"`
	MaxRate       float64 `help:"Limit on blocks stored and removed per second, over all workers; 0 = unlimited." name:"max-block-rate" default:"0"`
	Trace         string  `help:"Trace of requests (Mooncake JSON lines); without it one with many system prompts is generated." type:"existingfile" short:"t"`
	NoParts       bool    `help:"Leave the profiled pass out that divides the CPU by part." name:"no-parts"`
	Profiles      string  `help:"Write the profiles of that pass into this directory, NODES-nodes-NAME.pprof (go tool pprof)." name:"cpuprofile" type:"path" placeholder:"DIR"`
	JSON          bool    `help:"Print all runs as JSON." name:"json"`
}

// Help explains the figures.
func (benchClusterCmd) Help() string {
	return `Starts clusters of node processes on loopback, gives each the same work, and reads their
CPU clocks. Capacity is the CPU time of a single node over that of the busiest node. The
report also has CPU by part, bytes between nodes, balance and owners per query. A lost
block or an answer that differs from the reference model is exit code 1.

Examples:
  kvcluster bench cluster --trace conversation_trace.jsonl
  kvcluster bench cluster --nodes 8 --prompts 46,39,15 --change-prompts --json
  kvcluster bench cluster --nodes 2 --blocks 100000 --repeat 1 --no-parts`
}

// Run measures and prints.
func (c *benchClusterCmd) Run(a *app) error {
	self, err := os.Executable()
	if err != nil {
		return fmt.Errorf("find my own program: %w", err)
	}
	cfg := clusterbench.Config{
		Command: []string{self}, Nodes: c.Nodes, Replicas: c.Replicas, Repeat: c.Repeat, Blocks: c.Blocks,
		Workers: c.Workers, Rate: c.MaxRate, Trace: c.Trace, NoParts: c.NoParts, ProfileDir: c.Profiles,
		BlockSize: c.BlockSize, Capacity: c.Capacity, Lanes: c.Lanes, Prompts: c.Prompts, ChangePrompts: c.ChangePrompts, NoApart: c.NoApart,
	}
	if err := cfg.Validate(); err != nil {
		return fmt.Errorf("%w: %w", errUsage, err)
	}
	if c.Profiles != "" {
		if err := os.MkdirAll(c.Profiles, 0o755); err != nil {
			return fmt.Errorf("%w: --cpuprofile: %w", errUsage, err)
		}
	}
	r, err := measure(a, clusterbench.Measure, cfg)
	if err != nil {
		return err
	}
	return printResult(a, r, c.JSON)
}
