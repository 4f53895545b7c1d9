package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
)

// scale measures the capacity of clusters of several sizes, and records a rescue.
func scale(ctx context.Context, args []string) error {
	o := newOptions("scale", "bench-out", 1)
	var spec searchSpec
	limitList := o.String("limits", "nic,cpu", "what limits the nodes")
	nodeList := o.String("nodes", "1,2,4,8", "sizes of the cluster")
	card := o.Float64("card", 40, "each node's card in Mbit/s, with the limit nic")
	cpu := o.Float64("cpu", 0.1, "each node's share of a core, with the limit cpu")
	repeat := o.Int("repeat", 1, "interleaved runs of each case; the table and the chart have the median")
	withRescue := o.Bool("rescue", true, "also draw three nodes joining one whose card is full")
	o.IntVar(&o.config.Workers, "workers", 128, "size of the fleet")
	o.BoolVar(&o.config.Replay, "replay", true, "give the workers replay endpoints")
	o.Float64Var(&spec.OperationsPerQuery, "operations-per-query", 1800, "block operations for each request through the proxy")
	o.Float64Var(&spec.From, "from", 0, "first load in Mbit/s; 0 = estimate it")
	o.IntVar(&spec.Window, "window", 10, "seconds for which the reported load must hold")
	o.IntVar(&spec.Profile, "profile", 0, "seconds for which to profile the busiest node at that load, into busiest.pprof")
	_ = o.Parse(args) // exits on an error
	limits, limitsErr := choices("limits", *limitList, []string{"nic", "cpu"})
	sizes, sizesErr := numbers("nodes", *nodeList, 1, 32)
	err := o.prepare(limitsErr, sizesErr, within("card", *card, 1, 10_000), within("cpu", *cpu, 0.01, 2), within("workers", o.config.Workers, 10, maxWorkers),
		within("repeat", *repeat, 1, 100),
		within("operations-per-query", spec.OperationsPerQuery, 100, 1e9), within("from", spec.From, 0, 100_000), within("window", spec.Window, stepSeconds, 600), within("profile", spec.Profile, 0, 600))
	if err != nil {
		return err
	}
	defer os.Remove(o.config.Binary)

	var jobs []job
	for _, limit := range limits {
		for _, nodes := range sizes {
			j := job{Config: o.config, Name: fmt.Sprint(limit, "-", nodes), Search: new(spec)}
			j.Hosts = nodes
			if limit == "nic" {
				j.CardMbit = *card
			} else {
				j.Search.CPU = *cpu
			}
			jobs = append(jobs, j)
		}
	}
	jobs = repeated(jobs, *repeat)
	if *withRescue {
		jobs = append(jobs, job{Config: o.config, Name: "rescue", Trial: &defaultTrial})
	}
	o.verbose = o.verbose || len(jobs) == 1
	return reportScale(o.config.Dir, o.runJobs(ctx, jobs, o.parallel))
}

// repeated returns all jobs once for each of n consecutive seeds.
func repeated(jobs []job, n int) (all []job) {
	for run := range uint64(n) {
		for _, j := range jobs {
			j.Seed += run
			j.Name = fmt.Sprintf("%s-seed%d", j.Name, j.Seed)
			all = append(all, j)
		}
	}
	return all
}

// medians returns one series for each limit, with the median run of each size. Of two middle runs it takes the lower.
func medians(runs []capacity) (series [][]capacity) {
	byLimit := map[string]map[int][]capacity{}
	var limits []string
	for _, run := range runs {
		if byLimit[run.Limit] == nil {
			byLimit[run.Limit] = map[int][]capacity{}
			limits = append(limits, run.Limit)
		}
		byLimit[run.Limit][run.Nodes] = append(byLimit[run.Limit][run.Nodes], run)
	}
	for _, limit := range limits {
		var sizes []capacity
		for _, nodes := range slices.Sorted(maps.Keys(byLimit[limit])) {
			alike := byLimit[limit][nodes]
			slices.SortFunc(alike, func(a, b capacity) int { return cmp.Compare(a.Mbit, b.Mbit) })
			median := alike[(len(alike)-1)/2]
			median.LowestMbit, median.HighestMbit = alike[0].Mbit, alike[len(alike)-1].Mbit
			sizes = append(sizes, median)
		}
		series = append(series, sizes)
	}
	return series
}

// reportScale prints the capacities and writes the charts.
func reportScale(dir string, results []result) (errs error) {
	var runs []capacity
	for _, r := range results {
		if failed := r.failures(); len(failed) > 0 {
			errs = errors.Join(errs, fmt.Errorf("%s failed %v; see %s", r.Name, failed, filepath.Join(dir, r.Name)))
		}
		switch {
		case r.Name == "rescue" && len(r.Timeline) > 0:
			chart := timelineChart("Three nodes join a node whose network card is full", r.Timeline)
			errs = errors.Join(errs, os.WriteFile(filepath.Join(dir, "rescue.svg"), chart, 0o644))
		case r.Capacity != nil:
			runs = append(runs, *r.Capacity)
		}
	}
	series := medians(runs)
	if len(series) == 0 {
		return errs
	}
	fmt.Println("\n| Each node has | Nodes | Events, Mbit/s | Factor | M operations/s | Queries/s | Busiest card, Mbit/s | Busiest node, cores | Cores with fleet and proxy |")
	fmt.Println("| --- | --- | --- | --- | --- | --- | --- | --- | --- |")
	for _, s := range series {
		for _, c := range s {
			fmt.Printf("| %s | %d | %.0f (%.0f to %.0f) | %.1f | %.2f | %.0f | %.0f | %.3f | %.2f |\n",
				c.Limit, c.Nodes, c.Mbit, c.LowestMbit, c.HighestMbit, c.Mbit/s[0].Mbit, c.Operations/1e6, c.Queries, c.BusiestMbit, c.BusiestCores, c.AllCores)
		}
	}
	return errors.Join(errs, writeJSON(filepath.Join(dir, "scale-out.json"), series), os.WriteFile(filepath.Join(dir, "scale-out.svg"), scaleChart(series), 0o644))
}
