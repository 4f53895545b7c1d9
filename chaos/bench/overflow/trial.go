package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/driver"
	"github.com/kvcluster/kvcluster/chaos/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/chaos/bench/report"
	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/router/api"
)

const (
	mib = 1 << 20
	// runaway is the multiple of its budget at which a node is ended, to protect the machine.
	runaway = 2
	// progressSeconds separates two lines of progress.
	progressSeconds = 10
)

// trial is one run of a row.
type trial struct {
	*bench.Scenario
	config
	name   string
	dynamo bool
	fit    *capacity // shared by the rows of a format
	out    io.Writer

	cluster  *driver.Cluster
	fleet    *driver.Fleet
	budget   atomic.Int64 // Config.Budget, for watch
	tokens   []uint32     // of the latest query
	lastBeat time.Time
	prompts  int // published by fillSome

	findings                   report.Findings
	queries, checked, examples int
	marked                     int           // of checked
	longestLag                 time.Duration // that ask waited for
	peak                       float64       // of the nodes that save has read
	cleared                    int           // likewise

	printing sync.Mutex
}

// run calls the row, adds the findings that all rows have, and ends the nodes and the fleet.
func (t *trial) run(ctx context.Context, row func(*trial)) error {
	// The deadline also ends a write to a node that has stopped reading.
	ctx, cancel := context.WithTimeout(ctx, t.Duration+6*t.Timeout)
	defer cancel()
	return bench.Run(ctx, func(s *bench.Scenario) {
		t.Scenario = s
		bench.Check(os.MkdirAll(t.Dir, 0o755))
		began := time.Now()
		err := bench.Try(func() { row(t) })
		if err != nil && t.cluster != nil {
			for _, n := range t.cluster.Nodes() {
				_ = bench.Try(func() { t.cluster.SaveView(n) }) // it helps to find the cause, which may be this node
			}
		}
		bench.Check(err)
		for _, n := range t.cluster.Nodes() {
			t.save(n)
		}
		t.find("high", t.checked > 0, "none of %d scores was too high", t.checked) // ask ends the run at the first
		t.note("marks", "%d of them were marked; the longest wait for a late event took %.1f s", t.marked, t.longestLag.Seconds())
		t.find("cleared", t.cleared == 0, "%d of %d workers; %d dumps were served", t.cleared, t.fleet.Workers, t.fleet.DumpsServed())
		t.find("quarantine", !t.cluster.Quarantined(), "a node was quarantined: %v", t.cluster.Quarantined())
		t.findPeak(t.peak)
		t.note("cost", "%.0f s, and %.0f CPU seconds of the nodes", time.Since(began).Seconds(), t.cluster.CPUTime().Seconds())
	})
}

// beside returns a trial with the same settings, for a measurement whose findings are discarded.
func (t *trial) beside(name string) *trial {
	other := &trial{config: t.config, name: t.name + "-" + name, dynamo: t.dynamo, fit: t.fit, out: t.out}
	other.Dir = filepath.Join(t.Dir, name)
	return other
}

func (t *trial) findPeak(peak float64) {
	if t.Budget == 0 {
		t.note("memory", "peak RSS %.0f MiB", peak/mib)
		return
	}
	t.find("memory", peak <= float64(t.Budget), "peak RSS %.0f MiB, with a budget of %d MiB", peak/mib, t.Budget/mib)
}

// find records the result of a check.
func (t *trial) find(check string, ok bool, format string, args ...any) {
	t.findings.Add(check, ok, format, args...)
}

// note records a figure that has no limit.
func (t *trial) note(name, format string, args ...any) { t.find(name, true, format, args...) }

func (t *trial) logf(format string, args ...any) {
	t.printing.Lock()
	defer t.printing.Unlock()
	fmt.Fprintf(t.out, "%s %s: %s\n", time.Now().Format(time.TimeOnly), t.name, fmt.Sprintf(format, args...))
}

// open starts the nodes and an empty fleet.
func (t *trial) open(nodes int, fleet pacedfleet.Config) {
	bench.Require(fleet.Capacity >= t.Tokens/t.PageSize, bench.ErrJob, "a cache of %d blocks holds no conversation: lower -tokens, or use a larger fleet", fleet.Capacity)
	c := driver.Config{Command: []string{t.Binary}, Dir: t.Dir, Watch: true, Timeout: t.Timeout, RequestTimeout: time.Minute}
	c.Flags = []string{"--query-deadline=2s"} // a query that waits for a core must not look like a loss of blocks
	if t.IndexLimit > 0 {
		c.Flags = append(c.Flags, fmt.Sprint("--memory-limit=", t.IndexLimit))
	}
	c.Flags = append(c.Flags, t.NodeFlags...)
	if t.Budget > 0 {
		c.Command = t.cgroup().Command(t.Binary)
		t.setBudget(t.Budget)
	}
	t.Cleanup(func() { // snapshots are large
		for _, data := range bench.Must(filepath.Glob(filepath.Join(t.Dir, "n[0-9]"))) {
			bench.Check(os.RemoveAll(data))
		}
	})
	t.cluster = driver.Start(t.Scenario, c, nodes)
	t.logf("the nodes are ready at %s", t.cluster.Servers())
	t.fleet = t.cluster.OpenFleet(fleet)
	t.Background(t.watch)
}

func (t *trial) cgroup() rig.MockCgroup { return rig.MockCgroup(filepath.Join(t.Dir, "cgroup")) }

func (t *trial) setBudget(bytes int) {
	t.Budget = bytes
	t.budget.Store(int64(bytes))
	bench.Check(t.cgroup().SetMemory(bytes))
}

// watch samples the nodes every second, and ends the trial if one fails.
func (t *trial) watch(s *bench.Scenario) {
	for second := 1; ; second++ {
		s.Sleep(time.Second)
		t.cluster.CheckRunning()
		for _, n := range t.cluster.Nodes() {
			resident, budget := n.Memory("VmRSS"), float64(t.budget.Load())
			bench.Require(budget == 0 || resident <= runaway*budget, bench.ErrCluster, "%s was ended at an RSS of %.0f MiB, with a budget of %.0f MiB", n.Name, resident/mib, budget/mib)
			if second%progressSeconds == 0 {
				s.Go(func() { t.logProgress(s, n) })
			}
		}
	}
}

func (t *trial) logProgress(ctx context.Context, n *driver.Node) {
	if s, err := driver.Get[api.Status](ctx, n, "status"); err == nil {
		t.logf("%s holds %.2f M blocks in %.0f MiB, peak %.0f MiB", n.Name, float64(s.Index.Held.Total())/1e6, n.Memory("VmRSS")/mib, n.Memory("VmHWM")/mib)
	}
}

// first returns the first node in service.
func (t *trial) first() *driver.Node { return t.cluster.Pick(0) }

// save reads a node's figures, and writes its view beside its log.
func (t *trial) save(n *driver.Node) {
	t.peak = max(t.peak, n.Memory("VmHWM"))
	t.cleared += t.cluster.SaveView(n)
}

// dropped returns the blocks that some nodes have dropped, by default those in service.
func (t *trial) dropped(nodes ...*driver.Node) float64 {
	if nodes == nil {
		nodes = t.cluster.Nodes()
	}
	return driver.Scrape(nodes...).Required("ingest_shed_blocks_total")
}

func (t *trial) awaitBalance() { t.cluster.Await("all replicas to be in sync", t.cluster.Balanced) }

func (t *trial) kill(i int) {
	t.save(t.cluster.Node(i))
	t.logf("killing %s", driver.NodeName(i))
	t.cluster.Kill(i)
}

func (t *trial) startTogether(nodes ...int) {
	t.Each(len(nodes), len(nodes), func(i int) { t.cluster.StartNode(nodes[i]) })
}
