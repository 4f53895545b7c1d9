package main

import (
	"fmt"

	"github.com/kvcluster/kvcluster/chaos/bench/routebench"
)

type benchStreamsCmd struct {
	Routers        []routebench.Policy `help:"Routers to compare: ${enum}." enum:"proxy,envoy,smg" default:"proxy,envoy,smg"`
	Repeat         int                 `help:"Runs of each case; the table shows their median and range." default:"3"`
	routerPrograms `embed:""`
}

// Help describes the traffic.
func (benchStreamsCmd) Help() string {
	return `Sends streamed chats through each router to four mock engines, in real time: long responses, short
ones, and follow-ups of 100,000 tokens. smg runs only where loopback is the only interface;
"make bench-streams" installs it and creates such a network namespace.

Examples:
  kvcluster bench streams --routers proxy --repeat 1`
}

// Run prints the comparison.
func (c *benchStreamsCmd) Run(a *app) error {
	if len(c.Routers) == 0 || c.Repeat < 1 || c.Repeat > 100 {
		return fmt.Errorf("%w: --routers needs a value, and --repeat must be 1 to 100", errUsage)
	}
	programs, err := c.programs(c.Routers)
	if err != nil {
		return fmt.Errorf("%w: %w", errUsage, err)
	}
	return routebench.Streams{Programs: programs, Traffic: routebench.StreamTraffic, Policies: c.Routers, Repeats: c.Repeat, Log: a.log}.Run(a.ctx, a.stdout)
}
