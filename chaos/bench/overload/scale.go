package main

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"path/filepath"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/driver"
	"github.com/kvcluster/kvcluster/chaos/bench/report"
)

const (
	// searchBound is short, so that a backlog of a twentieth of the load shows within the default window.
	searchBound   = 500 * time.Millisecond
	probesPerNode = 4  // per second
	calmTimeout   = 90 // seconds
)

// searchSpec describes the search for one cluster's capacity. The flags of scale describe the fields.
type searchSpec struct {
	OperationsPerQuery, From float64
	Window                   int
}

// capacity is the highest load that a cluster sustained, and what that took.
type capacity struct {
	Limit                               string
	Nodes                               int
	Mbit, Operations, Queries           float64 // per second
	BusiestMbit, BusiestCores, AllCores float64
	LowestMbit, HighestMbit             float64 // of all runs, if this is their median
}

// scale measures the capacity of clusters of several sizes, and records a rescue.
func scale(s *bench.Scenario, args []string) {
	o := newOptions("scale", "bench-out", 1)
	var spec searchSpec
	nodeList := o.String("nodes", "1,2,4,8", "sizes of the cluster")
	card := o.Float64("card", 40, "each node's card in Mbit/s")
	repeat := o.Int("repeat", 1, "interleaved runs of each case; the table and the chart have the median")
	withRescue := o.Bool("rescue", true, "also draw three nodes joining one whose card is full")
	o.IntVar(&o.job.Fleet.Workers, "workers", 128, "size of the fleet")
	o.BoolVar(&o.job.Fleet.Replay, "replay", true, "give the workers replay endpoints")
	o.Float64Var(&spec.OperationsPerQuery, "operations-per-query", 1800, "block operations for each request through the proxy")
	o.Float64Var(&spec.From, "from", 0, "first load in Mbit/s; 0 = estimate it")
	o.IntVar(&spec.Window, "window", 10, "seconds for which the reported load must hold")
	_ = o.Parse(args) // exits on an error
	sizes := numbers("-nodes", *nodeList, 1, 32)
	o.prepare(s, bench.Within("-card", 1, 10_000, *card), bench.Within("-workers", 10, maxWorkers, o.job.Fleet.Workers),
		bench.Within("-repeat", 1, 100, *repeat), bench.Within("-operations-per-query", 100, 1e9, spec.OperationsPerQuery), bench.Within("-from", 0, 100_000, spec.From),
		bench.Within("-window", driver.StepSeconds, 600, spec.Window))

	var jobs []job
	for n := range uint64(*repeat) {
		for _, nodes := range sizes {
			j := o.job.repetition(fmt.Sprint("nic-", nodes), n)
			j.Search = new(spec)
			j.Limits.Hosts = nodes
			j.Limits.CardMbit = *card
			jobs = append(jobs, j)
		}
	}
	if *withRescue {
		rescue := o.job
		rescue.Name, rescue.Trial = "rescue", &defaultTrial
		jobs = append(jobs, rescue)
	}
	reportScale(o.job.Dir, runJobs(s, jobs, o.parallel, len(jobs) == 1))
}

// search is a running search.
type search struct {
	searchSpec
	*driver.Traffic
	held driver.Timeline // of the last load that held
}

func (j *job) runSearch(scenario *bench.Scenario, out io.Writer, r *result) {
	j.Fleet.Serve = true
	s := &search{searchSpec: *j.Search, Traffic: j.open(scenario, j.Limits.Hosts, promptTokens, out)}
	r.try(func() { s.measure(r) })
	r.Timeline = s.Timeline
	r.try(func() { finish(s.Traffic) })
}

func (s *search) measure(r *result) {
	nodes := s.Limits.Hosts
	single := 0.45 * s.Limits.CardMbit
	load := cmp.Or(s.From, single*math.Pow(float64(nodes), 0.7))
	// Two nodes receive every block until the system prompt's partition is striped, so the warm-up begins with
	// the load of a single node.
	for _, warm := range []float64{0.7 * min(single, load), 0.7 * load} {
		s.load(warm)
		s.Run(warmSeconds + nodes)
		s.calm(warm)
	}
	_, err := driver.HighestLoad(load, s.Window, s.holds)
	bench.Require(err == nil, bench.ErrCluster, "%w Mbit/s; use an idle machine, or set -from", err)
	x := &capacity{
		Limit: fmt.Sprintf("a card of %g Mbit/s", s.Limits.CardMbit), Nodes: nodes, AllCores: allCores(s.held), Mbit: s.held.Mbit(),
		Operations: s.held.Mean(func(s driver.Sample) float64 { return s.Operations }),
		Queries:    float64(s.held.Scores().Routed) / s.held.Seconds(),
	}
	_, x.BusiestMbit = s.held.Busiest(driver.NodeSample.Card)
	_, x.BusiestCores = s.held.Busiest(driver.NodeSample.CPU)
	r.Capacity = x
	r.Add("capacity", true, "%.0f Mbit/s, found in %.0f s; the longest stall of the machine took %d ms", x.Mbit, s.Timeline.Seconds(), s.Timeline.LongestStall().Milliseconds())
}

func (s *search) load(mbit float64) {
	operations := 2 * s.Shape.RequestRate(mbit) * float64(s.Shape.PromptBlocks) // once the caches are full
	s.SetLoad(driver.Load{Mbit: mbit, Probes: float64(probesPerNode * s.Limits.Hosts), Requests: operations / s.OperationsPerQuery, Bound: searchBound})
}

// holds reports whether all scores are exact and unmarked at a load. If not, it lets the cluster recover.
func (s *search) holds(mbit float64, seconds int) bool {
	s.load(mbit)
	s.Note("%.0f", mbit)
	if phase, ok := s.Holds(seconds); ok {
		s.held = phase
		return true
	}
	s.calm(mbit / 2)
	return false
}

// calm plays a load until scores are exact and no replica moves.
func (s *search) calm(mbit float64) {
	s.load(mbit)
	s.RunToRest(calmTimeout, func(phase driver.Timeline) bool { return phase.Last().Clean() && !s.Timeline.Tail(2).StreamsMoved() })
}

// medians returns the median run of each size. Of two middle runs it takes the lower.
func medians(runs []capacity) (sizes []capacity) {
	bySize := map[int][]capacity{}
	for _, run := range runs {
		bySize[run.Nodes] = append(bySize[run.Nodes], run)
	}
	for _, nodes := range slices.Sorted(maps.Keys(bySize)) {
		alike := bySize[nodes]
		slices.SortFunc(alike, func(a, b capacity) int { return cmp.Compare(a.Mbit, b.Mbit) })
		median := alike[(len(alike)-1)/2]
		median.LowestMbit, median.HighestMbit = alike[0].Mbit, alike[len(alike)-1].Mbit
		sizes = append(sizes, median)
	}
	return sizes
}

// reportScale prints the capacities and writes the charts.
func reportScale(dir string, results []result) {
	var runs []capacity
	var errs error
	for _, r := range results {
		if failed := r.Failures(); failed != "" {
			errs = errors.Join(errs, fmt.Errorf("%s failed %s; see %s", r.Name, failed, filepath.Join(dir, r.Name)))
		}
		switch {
		case r.Name == "rescue" && len(r.Timeline) > 0:
			write(dir, "rescue.svg", r.Timeline.Chart("Three nodes join a node whose network card is full"))
		case r.Capacity != nil:
			runs = append(runs, *r.Capacity)
		}
	}
	if sizes := medians(runs); len(sizes) > 0 {
		fmt.Println("\n| Each node has | Nodes | Events, Mbit/s | Factor | M operations/s | Queries/s | Busiest card, Mbit/s | Busiest node, cores | Cores with fleet and proxy |")
		fmt.Println("| --- | --- | --- | --- | --- | --- | --- | --- | --- |")
		for _, c := range sizes {
			fmt.Printf("| %s | %d | %.0f (%.0f to %.0f) | %.1f | %.2f | %.0f | %.0f | %.3f | %.2f |\n",
				c.Limit, c.Nodes, c.Mbit, c.LowestMbit, c.HighestMbit, c.Mbit/sizes[0].Mbit, c.Operations/1e6, c.Queries, c.BusiestMbit, c.BusiestCores, c.AllCores)
		}
		write(dir, "scale-out.json", bench.Must(json.Marshal(sizes)))
		write(dir, "scale-out.svg", scaleChart(sizes))
	}
	bench.Check(errs)
}

// scaleChart draws the capacities.
func scaleChart(sizes []capacity) []byte {
	// Geometry, in pixels.
	const chartWidth, chartLeft, plotWidth = 860, 56, 780
	const top, height = 90, 220
	var c report.Canvas
	c.Legend(c.Legend(16, 48, report.Blue, "measured, in Mbit/s of events"), 48, report.Grey, "proportional to the nodes")
	column := plotWidth / float64(len(sizes))
	perNode, highest := sizes[0].Mbit/float64(sizes[0].Nodes), 0.0
	for _, x := range sizes {
		highest = max(highest, x.Mbit, perNode*float64(x.Nodes))
	}
	y := c.Panel("Nodes with "+sizes[0].Limit+" each", chartLeft, top, plotWidth, height, highest)
	for k, x := range sizes {
		middle, linear := chartLeft+column*(float64(k)+0.5), y(perNode*float64(x.Nodes))
		c.Box(middle-0.4*column, linear, 0.8*column, y(0)-linear, report.Grey)
		c.Box(middle-0.4*column, y(x.Mbit), 0.8*column, y(0)-y(x.Mbit), report.Blue)
		c.Label(middle, y(x.Mbit)-5, "mid", fmt.Sprintf("%.1f×", x.Mbit/sizes[0].Mbit))
		c.Label(middle, y(0)+18, "mid", fmt.Sprint(x.Nodes))
	}
	return c.Titled("Highest real-time load with exact and unmarked scores", chartWidth, top+height+32)
}
