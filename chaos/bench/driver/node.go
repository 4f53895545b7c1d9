package driver

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/meter"
	"github.com/kvcluster/kvcluster/chaos/bench/report"
	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

// Node is one process of a node or of another program, or a given address.
type Node struct {
	*rig.Process // nil for a given address
	Name, URL    string
	Index        int
	HTTP         *client.Client // passes through the node's card

	ctx                 context.Context
	control, pprof      *client.Client // bypass the card
	unwatch, unthrottle func()
	leaving             atomic.Bool   // it exits by itself
	cpu                 time.Duration // as last read by CPUTime
}

// Get returns the response of a route, such as "status". With []byte it is not decoded.
func Get[T any](ctx context.Context, n *Node, route string) (response T, err error) {
	err = n.control.Get(ctx, "/"+route, nil, &response)
	return response, err
}

// Status returns the node's status.
func (n *Node) Status() api.Status { return bench.Must(Get[api.Status](n.ctx, n, "status")) }

// Profile returns the response of a route of the node's profiler, such as "heap".
func (n *Node) Profile(ctx context.Context, route string) (profile []byte, err error) {
	err = n.pprof.Get(ctx, "/debug/pprof/"+route, nil, &profile)
	return profile, err
}

// Memory returns a field of the process's status in bytes, or 0 if it has ended.
func (n *Node) Memory(field string) float64 {
	return meter.ProcBytes(fmt.Sprintf("/proc/%d/status", n.PID()), field)
}

// Memory returns the sum of Node.Memory over the processes.
func (c *Cluster) Memory(field string) float64 {
	return report.Sum(bench.Map(c.Processes(), func(n *Node) float64 { return n.Memory(field) }))
}

// PeakRSS returns the largest peak resident size of any one process, in bytes.
func (c *Cluster) PeakRSS() float64 {
	return slices.Max(bench.Map(c.Processes(), func(n *Node) float64 { return n.Memory("VmHWM") }))
}

// SaveView writes a node's view of the cluster beside its log, and returns the workers that it has cleared for lost events.
func (c *Cluster) SaveView(n *Node) (cleared int) {
	for _, route := range []string{"status", "members", "shards", "workers", "metrics"} {
		bench.Check(os.WriteFile(filepath.Join(c.Dir, n.Name+"."+route), bench.Must(Get[[]byte](c, n, route)), 0o644))
	}
	return int(Scrape(n).Required("ingest_rank_losses_total"))
}

// Metrics has samples by name and labels. Names lack the prefix kvcluster_.
type Metrics map[string]map[string]float64

// Scrape returns the sums of the nodes' metrics.
func Scrape(nodes ...*Node) Metrics {
	m := Metrics{}
	for _, n := range nodes {
		for line := range strings.Lines(string(bench.Must(Get[[]byte](n.ctx, n, "metrics")))) {
			sample, ours := strings.CutPrefix(strings.TrimSpace(line), "kvcluster_")
			if !ours {
				continue
			}
			at := strings.LastIndexByte(sample, ' ')
			name, labels, _ := strings.Cut(sample[:at], "{")
			if m[name] == nil {
				m[name] = map[string]float64{}
			}
			m[name][labels] += bench.Must(strconv.ParseFloat(sample[at+1:], 64))
		}
	}
	return m
}

// Sum adds the samples of a metric whose labels contain a text, such as `where="local"`.
func (m Metrics) Sum(name, label string) (sum float64) {
	for labels, v := range m[name] {
		if strings.Contains(labels, label) {
			sum += v
		}
	}
	return sum
}

// Required returns the sum of a metric that must exist.
func (m Metrics) Required(name string) float64 {
	bench.Require(m[name] != nil, bench.ErrCluster, "no node has the metric kvcluster_%s", name)
	return m.Sum(name, "")
}

// Hedges returns the reads that were sent to a further owner.
func (m Metrics) Hedges() float64 { return m.Sum("read_hedges_total", `outcome="sent"`) }

// OwnersPerQuery returns the owners that a query has read, without hedges.
func (m Metrics) OwnersPerQuery() float64 {
	return (m.Sum("query_owners_sum", "") - m.Hedges()) / max(1, m.Sum("query_owners_count", ""))
}

// Usage is the seconds that some steps took, and the CPU seconds of processes meanwhile.
type Usage struct {
	Wall, CPU float64
	Each      []float64 // CPU by process
}

// Cores returns the mean use of all processes.
func (u Usage) Cores() float64 { return u.CPU / u.Wall }

// Add adds another measurement of the same processes.
func (u *Usage) Add(other Usage) {
	u.Wall += other.Wall
	u.CPU += other.CPU
	if u.Each == nil {
		u.Each = make([]float64, len(other.Each))
	}
	for i, cpu := range other.Each {
		u.Each[i] += cpu
	}
}

// UsageOf measures processes during some steps. It sends them no request.
func UsageOf(processes []*Node, steps func()) Usage {
	seconds := func(n *Node) float64 { return bench.Must(n.CPU()).Seconds() }
	before, began := bench.Map(processes, seconds), time.Now()
	steps()
	u := Usage{Wall: time.Since(began).Seconds(), Each: bench.Map(processes, seconds)}
	for i := range u.Each {
		u.Each[i] -= before[i]
	}
	u.CPU = report.Sum(u.Each)
	return u
}

// Measure is UsageOf for the nodes and the programs beside them.
func (c *Cluster) Measure(steps func()) Usage { return UsageOf(c.Processes(), steps) }

// Idle measures the processes while the caller waits for d.
func (c *Cluster) Idle(d time.Duration) Usage { return c.Measure(func() { c.Sleep(d) }) }

// CPUTime returns the sum over all processes so far. One that has ended counts as it was last read.
func (c *Cluster) CPUTime() (sum time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, n := range c.all {
		if n.Running() {
			used, _ := n.CPU() // 0 if it has just ended
			n.cpu = max(n.cpu, used)
		}
		sum += n.cpu
	}
	return sum
}
