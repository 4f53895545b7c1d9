package main

import (
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/kvcluster/kvcluster/chaos/bench/streamsbench"
)

type benchStreamsCmd struct {
	Routers     []streamsbench.Policy `help:"Routers to compare: ${enum}." enum:"proxy,envoy,smg" default:"proxy,envoy,smg"`
	Repeat      int                   `help:"Runs of each case; the table shows their median and range." default:"3"`
	Flags       map[string]string     `help:"Additional flags for a router, as in smg='--cache-threshold 0.1'." placeholder:"ROUTER=FLAGS"`
	Rivals      string                `help:"Directory with smg." default:"bin/.routers/bin" placeholder:"DIR"`
	Envoy       string                `help:"Envoy's executable." default:"bin/.envoy/bin/envoy" placeholder:"FILE"`
	EnvoyConfig string                `help:"Envoy's configuration." default:"deploy/envoy.yaml" placeholder:"FILE"`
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
	programs, err := c.programs()
	if err != nil {
		return fmt.Errorf("%w: %w", errUsage, err)
	}
	return streamsbench.Streams{Programs: programs, Traffic: streamsbench.StreamTraffic, Policies: c.Routers, Repeats: c.Repeat, Log: a.log}.Run(a.ctx, a.stdout)
}

func (c *benchStreamsCmd) programs() (p streamsbench.Programs, err error) {
	p = streamsbench.Programs{Rivals: c.Rivals, Envoy: c.Envoy, EnvoyConfig: c.EnvoyConfig, Flags: map[streamsbench.Policy][]string{}}
	for name, flags := range c.Flags {
		if !slices.Contains(c.Routers, streamsbench.Policy(name)) {
			return p, fmt.Errorf("--flags names %q, which is not in --routers", name)
		}
		p.Flags[streamsbench.Policy(name)] = strings.Fields(flags)
	}
	p.Kvcluster, err = os.Executable()
	return p, err
}
