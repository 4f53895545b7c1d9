package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"syscall"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/driver"
	"github.com/kvcluster/kvcluster/chaos/rig"
)

func main() {
	if err := run(parseFlags()); err != nil {
		fmt.Fprintln(os.Stderr, "overflow:", err)
		os.Exit(1)
	}
}

func parseFlags() config {
	c := defaults
	flag.StringVar(&c.Binary, "binary", "bin/kvcluster", "the kvcluster program to run")
	flag.StringVar(&c.Dir, "out", "chaos-out", "directory in which each invocation creates its own directory")
	flag.Func("rows", "some of the rows that chaos/bench/overflow/overflow.go lists, such as over,density (default all)", list(&c.Rows, ','))
	flag.Func("formats", "event formats (default vllm,dynamo)", list(&c.Formats, ','))
	flag.Func("node-flags", "further flags for every node, separated by spaces", list(&c.NodeFlags, ' '))
	flag.IntVar(&c.PageSize, "page-size", c.PageSize, "tokens per block")
	flag.IntVar(&c.MaxWorkers, "max-workers", c.MaxWorkers, "workers beyond which their caches grow instead")
	flag.IntVar(&c.Tokens, "tokens", c.Tokens, "mean tokens of a conversation; a worker's device holds ten")
	flag.Func("budget", "MiB of memory that each node is shown (default 1024; 2048 in host; none in density and restart)", size(&c.Budget, 1<<20))
	flag.Func("memory-limit", "MiB of the nodes' --memory-limit, in place of the default budget", size(&c.IndexLimit, 1<<20))
	flag.Func("fits", "blocks that fit, as an earlier run printed them (default: measure it)", size(&c.Fits, 1))
	flag.Func("blocks", "blocks of the whole fleet in host, density and restart (default 24e6, 130e6 and 65e6)", size(&c.Blocks, 1))
	flag.DurationVar(&c.Duration, "duration", c.Duration, "length of an overflow")
	flag.Float64Var(&c.Turnover, "turnover", c.Turnover, "blocks stored during an overflow, as a share of what fits")
	flag.BoolVar(&c.FromEvents, "from-events", false, "fill Dynamo's caches with events instead of dumps in over, over4, raise and restart")
	flag.DurationVar(&c.Timeout, "timeout", c.Timeout, "limit of each wait for the nodes")
	flag.Uint64Var(&c.Seed, "seed", c.Seed, "selects the prompts")
	flag.Parse()
	return c
}

func list(to *[]string, separator rune) func(string) error {
	return func(text string) error {
		*to = strings.FieldsFunc(text, func(r rune) bool { return r == separator })
		return nil
	}
}

func size(to *int, unit float64) func(string) error {
	return func(text string) error {
		x, err := strconv.ParseFloat(text, 64)
		if err != nil || !(x >= 1 && x <= 1e10) {
			return errors.New("expected a number from 1 to 1e10, without a unit")
		}
		*to = int(x * unit)
		return nil
	}
}

func run(c config) error {
	rig.ClearSettings()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	return bench.Run(ctx, func(s *bench.Scenario) {
		bench.Require(flag.NArg() == 0, bench.ErrJob, "unexpected argument %q: separate the values of a flag with commas", flag.Arg(0))
		c.Binary, c.Dir = driver.CopyBinary(s, c.Binary, c.Dir, "overflow")
		fmt.Println("node logs:", c.Dir)
		bench.Check(Check(s, c, os.Stdout))
	})
}
