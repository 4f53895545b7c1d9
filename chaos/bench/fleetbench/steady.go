package fleetbench

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/driver"
	"github.com/kvcluster/kvcluster/chaos/bench/report"
)

const (
	fleetScrapes = 3
	// scrapePause outlasts a node's cache of other nodes' streams.
	scrapePause = 300 * time.Millisecond
	// toolRuns is the least number of times that a tool runs.
	toolRuns = 3
)

// pause ends events and queries until resume. held is the blocks of all workers.
func (r *fleetRun) pause() (held int, resume func()) {
	r.stopQueries()
	return r.engines.setRate(0), func() {
		r.setQueries(1)
		r.engines.setRate(r.cfg.EventRate)
	}
}

func (r *fleetRun) idle() {
	_, resume := r.pause()
	r.Sleep(r.cfg.Quiet)
	r.set(fleetIdleCPU, 1000*r.Idle(r.cfg.Idle).Cores())
	r.set("descriptors", r.openFiles())
	r.set("rss_mib", r.Memory("VmRSS")/(1<<20))
	resume()
}

// fetch gets a route from the node in turn, with gzip, as Prometheus does.
func (r *fleetRun) fetch(turn int, route string) []byte {
	return bench.Must(driver.Get[[]byte](r, r.Pick(turn), route))
}

func (r *fleetRun) scrape() {
	_, resume := r.pause()
	sum := 0.0
	for i := range fleetScrapes {
		sum += r.Measure(func() { r.fetch(i, "metrics") }).CPU
		r.Sleep(scrapePause)
	}
	r.set(fleetMetricsCPU, 1000*sum/fleetScrapes)
	resume()
}

func (r *fleetRun) dump() {
	held, resume := r.pause()
	r.Sleep(time.Second) // for the last events
	var body []byte
	used := r.Measure(func() { body = r.fetch(0, "dump") })
	got := bytes.Count(body, []byte(`"block_hash"`))
	bench.Require(got == held, bench.ErrWrongAnswers, "the dump has %d blocks, expected %d", got, held)
	r.set(fleetDumpCPU, used.CPU)
	resume()
}

// tools measures the routes and the command that describe the whole fleet, and the queries beside them.
func (r *fleetRun) tools() {
	r.setQueries(loadFactor)
	began := time.Now()
	r.Sleep(r.cfg.Window / 2)
	r.setLatency("none", r.queries.Since(began))
	defer r.startProfiles()()
	for _, route := range []string{"status", "workers", "metrics"} {
		r.measureTool(route, func() []byte { return r.fetch(0, route) })
	}
	r.measureTool("command", func() []byte {
		ctx, cancel := context.WithTimeout(r, r.cfg.Timeout)
		defer cancel()
		out, err := exec.CommandContext(ctx, r.program, "status", "--server", r.Pick(0).URL).Output()
		bench.Require(err == nil || len(out) > 0, bench.ErrCluster, "kvcluster status: %w", err) // with output, the exit code reports problems
		return out
	})
	r.setMarks(r.queries.Since(began))
	r.setQueries(1)
}

// measureTool repeats a tool. Only the queries that overlap its runs count.
func (r *fleetRun) measureTool(name string, run func() []byte) {
	var times []float64
	var beside driver.Outcomes
	size := 0
	for first := time.Now(); len(times) < toolRuns || time.Since(first) < r.cfg.Window/2; {
		began := time.Now()
		size = len(run())
		ended := time.Now()
		r.Sleep(scrapePause)
		times = append(times, 1000*ended.Sub(began).Seconds())
		for _, o := range r.queries.Since(began) {
			if o.Done.Add(-o.Latency).Before(ended) {
				beside = append(beside, o)
			}
		}
	}
	r.setOwn(name+"_ms", report.Median(times))
	r.setOwn(name+"_kib", float64(size)/1024)
	r.setLatency(name, beside)
}

func (r *fleetRun) setLatency(tool string, outcomes driver.Outcomes) {
	if len(outcomes) > 0 {
		r.setOwn(tool+"_query_p50_ms", outcomes.LatencyMs(50))
		r.setOwn(tool+"_query_p99_ms", outcomes.LatencyMs(99))
	}
}

// openFiles returns the sum over the nodes.
func (r *fleetRun) openFiles() (sum float64) {
	for _, n := range r.Nodes() {
		sum += float64(len(bench.Must(os.ReadDir(fmt.Sprintf("/proc/%d/fd", n.PID())))))
	}
	return sum
}

// liveBytes matches the heap's and the stacks' bytes in the text of a heap profile.
var liveBytes = regexp.MustCompile(`(?m)^# (?:HeapAlloc|Stack) = (\d+)`)

// liveMemory returns the nodes' Go memory that a garbage collection leaves. Unlike RSS, that does not depend on timing.
func (r *fleetRun) liveMemory() (sum float64) {
	for _, n := range r.Nodes() {
		for _, match := range liveBytes.FindAllSubmatch(bench.Must(n.Profile(r, "heap?gc=1&debug=1")), -1) {
			sum += bench.Must(strconv.ParseFloat(string(match[1]), 64))
		}
	}
	return sum
}

// memory measures what workers that have published nothing add to an empty cluster.
func (r *fleetRun) memory() {
	all := r.engines.open(r.workers, 0, 0)
	files, rss, live := r.openFiles(), r.Memory("VmRSS"), r.liveMemory()
	r.engines.expect(all, changing)
	r.setQueries(1)
	r.loading = true
	r.settle(func() {
		r.each(all, r.registerOne)
		r.engines.expect(all, registered)
	})
	r.loading = false
	n := float64(fleetNodes * r.workers)
	files = r.openFiles() - files
	r.set(rssPerWorker, (r.Memory("VmRSS")-rss)/1024/n)
	r.set(livePerWorker, (r.liveMemory()-live)/1024/n)
	r.set("memory_descriptors_per_worker", files/n)
	for _, n := range r.Nodes() {
		if r.keep != "" {
			bench.Check(os.WriteFile(filepath.Join(r.keep, "memory-"+n.Name+".heap"), bench.Must(n.Profile(r, "heap")), 0o644))
		}
	}
}
