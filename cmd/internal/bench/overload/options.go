package main

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/bench/limited"
)

const (
	maxWorkers = 4000
	// minOwnPageSize is the smallest page at which the first blocks of different prompts differ.
	minOwnPageSize = 4
)

// options are the flags of both commands.
type options struct {
	*flag.FlagSet
	config   limited.Config
	parallel int
	verbose  bool
}

func newOptions(command, out string, parallel int) *options {
	o := &options{FlagSet: flag.NewFlagSet(command, flag.ExitOnError)}
	o.StringVar(&o.config.Binary, "binary", "bin/kvcluster", "the kvcluster program to run")
	o.StringVar(&o.config.Dir, "out", out, "directory in which each invocation creates its own directory")
	o.IntVar(&o.config.PageSize, "page-size", 16, "tokens per block")
	o.IntVar(&o.config.Decodes, "decodes", 6, "batches of one block that follow each prompt")
	o.BoolVar(&o.config.OwnFirstBlocks, "own-first-blocks", false, "begin every prompt with its own block, instead of one system prompt")
	o.Uint64Var(&o.config.Seed, "seed", 1, "selects the prompts; each repetition adds 1")
	o.IntVar(&o.parallel, "parallel", parallel, "clusters that run at the same time")
	o.BoolVar(&o.verbose, "timeline", false, "print the timelines, which is the default for a single run")
	o.Func("node-flags", "further flags for every node, separated by spaces", func(s string) error {
		o.config.NodeFlags = strings.Fields(s)
		return nil
	})
	return o
}

// prepare validates the flags and creates the output directory. Nodes use a copy of the binary there, which no rebuild can replace.
func (o *options) prepare(invalid ...error) error {
	c := &o.config
	if o.NArg() > 0 {
		invalid = append(invalid, fmt.Errorf("unexpected argument %q: separate the values of a flag with commas", o.Arg(0)))
	}
	if c.OwnFirstBlocks && c.PageSize < minOwnPageSize {
		invalid = append(invalid, fmt.Errorf("invalid -page-size %d: -own-first-blocks needs at least %d", c.PageSize, minOwnPageSize))
	}
	_, err := choices("page-size", strconv.Itoa(c.PageSize), []string{"1", "2", "4", "8", "16", "32", "64", "128", "256"})
	if err := errors.Join(append(invalid, err, within("decodes", c.Decodes, 0, 100), within("parallel", o.parallel, 1, 32))...); err != nil {
		return err
	}
	program, err := os.ReadFile(c.Binary)
	if err != nil {
		return fmt.Errorf("read the kvcluster binary (make build writes it): %w", err)
	}
	if err := os.MkdirAll(c.Dir, 0o755); err != nil {
		return err
	}
	if c.Dir, err = os.MkdirTemp(c.Dir, o.Name()+time.Now().Format("-20060102-150405-")); err != nil {
		return err
	}
	fmt.Println("timelines, charts and node logs:", c.Dir)
	c.Binary = filepath.Join(c.Dir, "kvcluster")
	return os.WriteFile(c.Binary, program, 0o755)
}

func within[T int | float64](name string, value, low, high T) error {
	if value >= low && value <= high {
		return nil
	}
	return fmt.Errorf("invalid -%s %v: expected %v to %v", name, value, low, high)
}

// numbers parses a comma-separated list, and sorts it.
func numbers(name, list string, low, high int) (out []int, err error) {
	for text := range strings.SplitSeq(list, ",") {
		n, err := strconv.Atoi(text)
		if err != nil || n < low || n > high || slices.Contains(out, n) {
			return nil, fmt.Errorf("invalid -%s %q: expected different numbers from %d to %d, separated by commas", name, list, low, high)
		}
		out = append(out, n)
	}
	slices.Sort(out)
	return out, nil
}

// choices parses a comma-separated list.
func choices(name, list string, known []string) (out []string, err error) {
	for text := range strings.SplitSeq(list, ",") {
		if !slices.Contains(known, text) || slices.Contains(out, text) {
			return nil, fmt.Errorf("unknown or repeated -%s %q: choose from %s", name, text, strings.Join(known, ", "))
		}
		out = append(out, text)
	}
	return out, nil
}
