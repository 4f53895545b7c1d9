package main

import (
	"errors"
	"flag"
	"fmt"
	"maps"
	"runtime"
	"slices"
	"strconv"
	"strings"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/driver"
)

const (
	maxWorkers = 4000
	// minOwnPageSize is the smallest page at which the first blocks of different prompts differ.
	minOwnPageSize = 4
)

// options are the flags of both commands.
type options struct {
	*flag.FlagSet
	job      job // with the settings that all jobs share
	parallel int
}

func newOptions(command, out string, parallel int) *options {
	o := &options{FlagSet: flag.NewFlagSet(command, flag.ExitOnError)}
	o.StringVar(&o.job.Binary, "binary", "bin/kvcluster", "the kvcluster program to run")
	o.StringVar(&o.job.Dir, "out", out, "directory in which each invocation creates its own directory")
	o.IntVar(&o.job.Fleet.PageSize, "page-size", 16, "tokens per block")
	o.IntVar(&o.job.Decodes, "decodes", 6, "batches of one block that follow each prompt")
	o.BoolVar(&o.job.Fleet.OwnFirstBlocks, "own-first-blocks", false, "begin every prompt with its own block, instead of one system prompt")
	o.Uint64Var(&o.job.Fleet.Seed, "seed", 1, "selects the prompts; each repetition adds 1")
	o.IntVar(&o.parallel, "parallel", parallel, "clusters that run at the same time")
	o.BoolVar(&o.job.Verbose, "timeline", false, "print the timelines, which is the default for a single run")
	o.Func("node-flags", "further flags for every node, separated by spaces", func(s string) error {
		o.job.NodeFlags = strings.Fields(s)
		return nil
	})
	return o
}

// prepare validates the flags and creates the output directory.
func (o *options) prepare(s *bench.Scenario, invalid ...error) {
	j, page := &o.job, o.job.Fleet.PageSize
	bench.Require(o.NArg() == 0, bench.ErrJob, "unexpected argument %q: separate the values of a flag with commas", o.Arg(0))
	bench.Require(!j.Fleet.OwnFirstBlocks || page >= minOwnPageSize, bench.ErrJob, "-page-size is %d, but -own-first-blocks needs at least %d", page, minOwnPageSize)
	choices("-page-size", strconv.Itoa(page), strings.Fields("1 2 4 8 16 32 64 128 256"))
	bench.Check(errors.Join(append(invalid, bench.Within("-decodes", 0, 100, j.Decodes), bench.Within("-parallel", 1, 32, o.parallel))...))
	j.Binary, j.Dir = driver.CopyBinary(s, j.Binary, j.Dir, o.Name())
	fmt.Println("timelines, charts and node logs:", j.Dir)
}

// numbers parses a comma-separated list, and sorts it.
func numbers(name, list string, low, high int) (out []int) {
	for text := range strings.SplitSeq(list, ",") {
		n, err := strconv.Atoi(text)
		ok := err == nil && low <= n && n <= high && !slices.Contains(out, n)
		bench.Require(ok, bench.ErrJob, "%s is %q, expected different numbers from %d to %d, separated by commas", name, list, low, high)
		out = append(out, n)
	}
	slices.Sort(out)
	return out
}

// choices parses a comma-separated list.
func choices(name, list string, known []string) (out []string) {
	for text := range strings.SplitSeq(list, ",") {
		bench.Check(bench.Among(name, known, text))
		bench.Require(!slices.Contains(out, text), bench.ErrJob, "%s has %q twice", name, text)
		out = append(out, text)
	}
	return out
}

// check runs the selected rows and fails if any finding does.
func check(s *bench.Scenario, args []string) {
	const maxDefaultParallel = 4 // bounds the memory of the clusters on a machine with many cores
	o := newOptions("check", "chaos-out", min(runtime.NumCPU(), maxDefaultParallel))
	spec := defaultTrial
	known := slices.Sorted(maps.Keys(rows))
	rowList := o.String("rows", strings.Join(known, ","), "situations to run")
	workerList := o.String("workers", "64,500", "sizes of the fleet, except in the rows at peak load")
	repeat := o.Int("repeat", 1, "runs of each row and size")
	o.Float64Var(&spec.Mbit, "mbit", spec.Mbit, "event load in Mbit/s, from which the limits follow")
	o.Float64Var(&spec.CPU, "cpu", 0, "share of a core in the CPU rows; 0 = find the share that the load exceeds 1.3 times")
	o.Float64Var(&spec.Surge, "surge", spec.Surge, "queries of a surge, as a multiple of the capacity")
	o.Float64Var(&spec.Capacity, "capacity", 0, "queries per second that the rows at peak load take as the capacity; 0 = search for it")
	o.Float64Var(&spec.Quota, "quota", 0, "each node's CPU quota in cores, which needs root; 0 = none")
	o.IntVar(&o.job.Limits.Threads, "threads", 1, "GOMAXPROCS of the nodes in the rows at peak load")
	o.IntVar(&spec.TimeoutSeconds, "timeout", spec.TimeoutSeconds, "seconds to wait for each recovery")
	o.IntVar(&spec.Hold, "hold", spec.Hold, "seconds of overload in the row stay")
	o.IntVar(&spec.WatchSeconds, "watch", spec.WatchSeconds, "seconds for which a slow node stays slow after the recovery")
	o.BoolVar(&spec.Quick, "quick", false, "stop once scores are steady, without waiting for moves to end or checking the balance, or for a slow node's return")
	_ = o.Parse(args) // exits on an error
	names, sizes := choices("-rows", *rowList, known), numbers("-workers", *workerList, 10, maxWorkers)
	o.prepare(s, bench.Within("-repeat", 1, 100, *repeat), bench.Within("-mbit", 1, 10_000, spec.Mbit), bench.Within("-cpu", 0, 2, spec.CPU),
		bench.Within("-surge", 1, 20, spec.Surge), bench.Within("-capacity", 0, 1e6, spec.Capacity), bench.Within("-quota", 0, 64, spec.Quota),
		bench.Within("-threads", 1, 1024, o.job.Limits.Threads), bench.Within("-timeout", 20, 3600, spec.TimeoutSeconds), bench.Within("-hold", 20, 3600, spec.Hold),
		bench.Within("-watch", 1, 3600, spec.WatchSeconds))

	// The sizes alternate, so that the largest fleets seldom run at the same time.
	alone := map[bool][]job{}
	for n := range uint64(*repeat) {
		for _, spec.Row = range withReference(names) {
			row, fleets := rows[spec.Row], sizes
			if row.peakWorkers > 0 {
				fleets = []int{row.peakWorkers}
			}
			for _, workers := range slices.Backward(fleets) {
				j := o.job.repetition(fmt.Sprint(spec.Row, "-", workers), n)
				j.Trial, j.Fleet.Workers = new(spec), workers
				alone[row.alone] = append(alone[row.alone], j)
			}
		}
	}
	verbose := len(alone[true])+len(alone[false]) == 1
	summarize(append(runJobs(s, alone[true], 1, verbose), runJobs(s, alone[false], o.parallel, verbose)...))
}

// summarize prints one line per run.
func summarize(results []result) {
	slices.SortFunc(results, func(a, b result) int { return strings.Compare(a.Name, b.Name) })
	failed := 0
	fmt.Println()
	for _, r := range results {
		line := "pass"
		if checks := r.Failures(); checks != "" {
			line, failed = "FAIL "+checks, failed+1
		}
		for _, f := range r.Findings {
			if slices.Contains([]string{"recovery", "exact", "rest", "current", "unmarked", "return", "clocks", "spread", "scored", "goodput", "threads", "probes", "cost", "requests"}, f.Check) {
				line += "; " + f.Text
			}
		}
		fmt.Printf("%-28s %s\n", r.Name, line)
	}
	bench.Require(failed == 0, bench.ErrCluster, "%d of %d runs failed; see their timeline.txt and node logs", failed, len(results))
}
