package main

import (
	"fmt"
	"os"

	"github.com/kvcluster/kvcluster/chaos/bench/churnbench"
)

type benchChurnCmd struct {
	Cores      int    `help:"GOMAXPROCS of the node. This machine need not have that many cores." default:"192"`
	Operations int    `help:"Blocks to store or remove." default:"100000000"`
	Binary     string `help:"Another build of kvcluster to measure instead of this one." type:"existingfile" placeholder:"FILE"`
}

// Help explains the figure.
func (benchChurnCmd) Help() string {
	return `48 mock engines store prompts and evict them at once, so the node's memory is all overhead.

Examples:
  kvcluster bench churn --cores 64`
}

// Run measures and prints.
func (c *benchChurnCmd) Run(a *app) (err error) {
	if c.Binary == "" {
		if c.Binary, err = os.Executable(); err != nil {
			return fmt.Errorf("find this program: %w", err)
		}
	}
	r, err := measure(a, churnbench.Measure, churnbench.Config{Command: []string{c.Binary}, Cores: c.Cores, Operations: c.Operations})
	if err != nil {
		return err
	}
	return r.Print(a.stdout)
}
