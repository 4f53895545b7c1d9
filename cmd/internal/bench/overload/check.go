package main

import (
	"context"
	"fmt"
	"maps"
	"os"
	"runtime"
	"slices"
	"strings"
)

// maxDefaultParallel bounds the memory of the clusters on a machine with many cores.
const maxDefaultParallel = 4

// check runs the selected rows and fails if any finding does.
func check(ctx context.Context, args []string) error {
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
	o.IntVar(&o.config.Threads, "threads", 1, "GOMAXPROCS of the nodes in the rows at peak load")
	o.IntVar(&spec.Timeout, "timeout", spec.Timeout, "seconds to wait for each recovery")
	o.IntVar(&spec.Hold, "hold", spec.Hold, "seconds of overload in the row stay")
	o.IntVar(&spec.Watch, "watch", spec.Watch, "seconds for which a slow node stays slow after the recovery")
	o.IntVar(&spec.Profile, "profile", 0, "seconds of each CPU profile of a node that is being rescued; 0 = none")
	o.BoolVar(&spec.Skew, "skew", false, "a tenth of the workers send half of the events in every row")
	o.BoolVar(&spec.Quick, "quick", false, "stop once scores are steady, without waiting for moves to end or checking the balance, or for a slow node's return")
	_ = o.Parse(args) // exits on an error
	names, rowsErr := choices("rows", *rowList, known)
	sizes, sizesErr := numbers("workers", *workerList, 10, maxWorkers)
	err := o.prepare(rowsErr, sizesErr, within("repeat", *repeat, 1, 100), within("mbit", spec.Mbit, 1, 10_000), within("cpu", spec.CPU, 0, 2),
		within("surge", spec.Surge, 1, 20), within("capacity", spec.Capacity, 0, 1e6), within("quota", spec.Quota, 0, 64), within("threads", o.config.Threads, 1, 1024),
		within("timeout", spec.Timeout, 20, 3600), within("hold", spec.Hold, 20, 3600), within("watch", spec.Watch, 1, 3600), within("profile", spec.Profile, 0, 600))
	if err != nil {
		return err
	}
	defer os.Remove(o.config.Binary)

	// The sizes alternate, so that the largest fleets seldom run at the same time.
	var together, alone []job
	for n := range uint64(*repeat) {
		for _, spec.Row = range withReference(names) {
			fleets := sizes
			if workers := rows[spec.Row].peakWorkers; workers > 0 {
				fleets = []int{workers}
			}
			for _, workers := range slices.Backward(fleets) {
				j := job{Config: o.config, Trial: new(spec)}
				j.Workers, j.Seed = workers, j.Seed+n
				j.Name = fmt.Sprintf("%s-%d-seed%d", spec.Row, workers, j.Seed)
				if rows[spec.Row].alone {
					alone = append(alone, j)
				} else {
					together = append(together, j)
				}
			}
		}
	}
	o.verbose = o.verbose || len(together)+len(alone) == 1
	results := o.runJobs(ctx, alone, 1)
	return summarize(append(results, o.runJobs(ctx, together, o.parallel)...))
}

// summarize prints one line per run.
func summarize(results []result) error {
	slices.SortFunc(results, func(a, b result) int { return strings.Compare(a.Name, b.Name) })
	failed := 0
	fmt.Println()
	for _, r := range results {
		line := "pass"
		if checks := r.failures(); len(checks) > 0 {
			line, failed = "FAIL "+strings.Join(checks, ", "), failed+1
		}
		for _, f := range r.Findings {
			if slices.Contains([]string{"recovery", "exact", "rest", "current", "unmarked", "return", "clocks", "spread", "scored", "goodput", "threads", "probes", "cost", "requests"}, f.Check) {
				line += "; " + f.Text
			}
		}
		fmt.Printf("%-28s %s\n", r.Name, line)
	}
	if failed > 0 {
		return fmt.Errorf("%d of %d runs failed; see their timeline.txt and node logs", failed, len(results))
	}
	return nil
}
