package main

import (
	"fmt"
	"os"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench/fleetbench"
)

type benchSizeCmd struct {
	Blocks         []int `help:"Numbers of held blocks, ascending. 100 million take about 8 GiB." default:"10000000,100000000"`
	Repeat         int   `help:"Repetitions, with fresh processes." default:"3" short:"n"`
	OwnFirstBlocks bool  `help:"Begin every prompt with its own block, instead of one system prompt."`
	JSON           bool  `help:"Print all runs as JSON." name:"json"`
}

// Help explains the figures.
func (benchSizeCmd) Help() string {
	return `Fills three nodes on loopback, kills one and starts it again. A growth of 1 means that a
figure grew as fast as the data.

Examples:
  kvcluster bench size --blocks 1000000,10000000 --repeat 1`
}

// Run measures and prints.
func (c *benchSizeCmd) Run(a *app) error {
	self, err := os.Executable()
	if err != nil {
		return fmt.Errorf("find this program: %w", err)
	}
	r, err := measure(a, fleetbench.MeasureSize, fleetbench.SizeConfig{
		Command:        []string{self},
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
