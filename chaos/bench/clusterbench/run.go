package clusterbench

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/cpuprofile"
	"github.com/kvcluster/kvcluster/chaos/bench/driver"
	"github.com/kvcluster/kvcluster/chaos/bench/report"
	"github.com/kvcluster/kvcluster/chaos/bench/workload"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/api"
)

const (
	// idleWindow is the duration of the idle measurement.
	idleWindow = time.Second
	// queryRounds is how often each query is measured. Each round sends it to the next node, so
	// that 1, 2, 4 or 8 nodes all get the same mix of long and short prompts.
	queryRounds = 8
	// blocksPerQuery is the mix of busiest.mixed: the blocks that a fleet writes per query at block size 16.
	blocksPerQuery = 1800
)

// clusterRun is one repetition of one size, on fresh nodes.
type clusterRun struct {
	nodes          int
	standalone     bool // the nodes divide the engines among them, and get no queries
	profileSeconds int  // of the write phase; 0 = none

	figures report.Figures
	digest  uint64
	retried []string         // what the partial responses lacked
	samples map[string]int64 // of the profiles, by part

	*driver.Recording
	written float64      // blocks stored or removed in the write phase
	write   driver.Usage // from the end of the warm-up until all is applied
}

func (r *clusterRun) measure(s *bench.Scenario, c *Config, w *workload.Work) {
	settings := driver.Pinned(c.Command, c.Replicas, c.Lanes)
	settings.Standalone = r.standalone
	r.Recording = driver.Start(s, settings, r.nodes).OpenTape(w.Engines)
	r.figures = report.Figures{}
	r.AwaitActive()
	r.Play(c.Rate, r.Tape.Batches[:r.Tape.Warm])
	r.AwaitRead()
	r.settle(c)
	before := bench.Map(r.Nodes(), countersOf)
	r.measureWrites(c)
	if !r.standalone {
		r.setBusiest(before, r.measureQueries(w.Queries))
	}
}

func (r *clusterRun) settle(c *Config) {
	if !r.standalone && r.nodes > c.Replicas { // else every node owns everything
		r.AwaitRest(c.Settle)
	}
}

// measureWrites publishes the batches after the warm-up. It records CPU and traffic until all replicas have applied them.
func (r *clusterRun) measureWrites(c *Config) {
	f, batches, held := r.figures, r.Tape.Batches[r.Tape.Warm:], int(r.Tape.Stats.Held[indexer.Device])
	var stored float64
	for _, b := range batches {
		stored += float64(b.Stored)
		r.written += float64(b.Stored + b.Removed)
	}
	idle := r.Idle(idleWindow).CPU / idleWindow.Seconds()
	before := driver.Scrape(r.Nodes()...)
	awaitProfiles := r.Go(func() { r.profile(c.ProfileDir) })
	var heldBy []float64
	r.write = r.Measure(func() { // excludes the cost of the scrapes
		r.Play(c.Rate, batches)
		// Full caches hold the same number of blocks throughout, so the count alone does not show the end.
		r.AwaitQuiet(0.25, 100*time.Millisecond, driver.DrainTimeout/4)
		heldBy = r.AwaitHeld(driver.DrainTimeout, held, false)
	})
	r.setTraffic(before, driver.Scrape(r.Nodes()...), stored)
	awaitProfiles()
	if c.ChangePrompts { // measure the balance after the cluster has adapted
		r.settle(c)
		heldBy = r.AwaitHeld(driver.DrainTimeout, held, false)
	}
	r.AwaitRead()
	r.checkStreams()
	f["cpu.write"] = r.write.CPU / r.written * 1e6
	f["cpu.write.net"] = max(0, r.write.CPU-idle*r.write.Wall) / r.written * 1e6
	f["cpu.idle"] = idle * 1e3
	f["balance.cpu"] = report.MostOverMean(r.write.Each)
	f["balance.held"] = report.MostOverMean(heldBy)
	f["seconds"] = r.write.Wall
}

// setTraffic sets the figures of what the nodes sent to each other for some stored blocks.
func (r *clusterRun) setTraffic(before, after driver.Metrics, stored float64) {
	grown := func(name, label string) float64 { return after.Sum(name, label) - before.Sum(name, label) }
	f, blocks := r.figures, grown("forwarded_blocks_total", "")
	perBlock := func(name, label string) float64 {
		if blocks == 0 {
			return 0
		}
		return grown(name, label) / blocks
	}
	f["wire.frame"] = perBlock("forwarded_bytes_total", "")
	f["wire.link"] = perBlock("link_bytes_total", `direction="out"`)
	f["wire.all"] = perBlock("link_wire_bytes_total", `what="sessions"`) // without RPCs
	f["wire.known"] = 100 * perBlock("forwarded_known_blocks_total", "")
	f["wire.forwarded"] = blocks / max(1, stored)
	f["frames.forwarded"] = grown("forwarded_frames_total", "")
}

// profile sets r.samples, and writes the profiles to a directory unless that is "".
func (r *clusterRun) profile(dir string) {
	if r.profileSeconds == 0 {
		return
	}
	parts := make([]map[string]int64, r.nodes)
	r.Each(r.nodes, r.nodes, func(i int) {
		ctx, cancel := context.WithTimeout(r, time.Duration(r.profileSeconds)*time.Second+driver.ReadyTimeout)
		defer cancel()
		profile := bench.Must(r.Node(i).Profile(ctx, fmt.Sprint("profile?seconds=", r.profileSeconds)))
		if dir != "" {
			bench.Check(os.WriteFile(filepath.Join(dir, fmt.Sprintf("%d-nodes-%s.pprof", r.nodes, driver.NodeName(i))), profile, 0o644))
		}
		parts[i] = bench.Must(cpuprofile.CountParts(profile))
	})
	r.samples = map[string]int64{}
	for _, ofNode := range parts {
		for part, n := range ofNode {
			r.samples[part] += n
		}
	}
}

// checkStreams counts the gaps, and fails if events were lost or rejected.
func (r *clusterRun) checkStreams() {
	m := driver.Scrape(r.Nodes()...)
	r.figures["streams.gaps"] = m.Sum("ingest_gaps_total", "")
	for _, lost := range []string{
		"ingest_rank_losses_total", "stream_losses_total", "stream_rejected_events_total", "stream_rejected_blocks_total",
		"stream_orphan_blocks_lost_total", "degraded_streams", "index_faults_total",
	} {
		bench.Require(m.Sum(lost, "") == 0, bench.ErrCluster, "kvcluster_%s is %g", lost, m.Sum(lost, ""))
	}
}

// measureQueries measures the CPU of the queries. It excludes a first round, which opens connections
// and touches new memory in each node. It returns each node's CPU seconds per query.
func (r *clusterRun) measureQueries(queries []workload.Query) []float64 {
	f := r.figures
	ask := func(round int) uint64 {
		result := r.QueryAll(queries, round)
		r.retried = append(r.retried, result.Retried...)
		f["queries.stale"] += float64(result.Stale)
		return result.Digest
	}
	r.digest = ask(0)
	used := r.Measure(func() {
		for round := range queryRounds {
			bench.Require(ask(round) == r.digest, bench.ErrCluster, "the same queries had other answers")
		}
	})
	m, sent := driver.Scrape(r.Nodes()...), float64(queryRounds*len(queries))
	f["cpu.query"] = used.CPU / sent * 1e6
	// Query CPU is divided by all blocks, including those of the warm-up.
	f["cpu.total"] = f["cpu.write"] + used.CPU/queryRounds/float64(r.Tape.Stats.Stored.Blocks+r.Tape.Stats.Removed.Blocks)*1e6
	f["queries.again"] = float64(len(r.retried))
	f["queries.owners"] = m.OwnersPerQuery()
	f["queries.hedges"] = m.Hedges() / max(1, m.Sum("query_owners_count", ""))
	return bench.Map(used.Each, func(cpu float64) float64 { return cpu / sent })
}

// counters are cumulative counts of one node.
type counters struct {
	received float64 // bytes of events and of replication
	lanes    []api.Lane
}

func countersOf(n *driver.Node) counters {
	m := driver.Scrape(n)
	return counters{m.Sum("ingest_bytes_total", "") + m.Sum("link_bytes_total", `direction="in"`), n.Status().Index.Lanes}
}

// setBusiest sets the figures of the busiest node, from the counters before the write phase.
func (r *clusterRun) setBusiest(before []counters, perQuery []float64) {
	for i, end := range bench.Map(r.Nodes(), countersOf) {
		var frames, busy []float64
		for l, lane := range end.lanes {
			frames = append(frames, float64(lane.Frames-before[i].lanes[l].Frames))
			busy = append(busy, float64(lane.Busy-before[i].lanes[l].Busy))
		}
		write := r.write.Each[i] / r.written * 1e6
		for key, v := range (report.Figures{
			"busiest.write": write,
			"busiest.mixed": write + perQuery[i]*1e6/blocksPerQuery,
			"busiest.bytes": (end.received - before[i].received) / r.written,
			"lanes.frames":  report.MostOverMean(frames),
			"lanes.time":    report.MostOverMean(busy),
		}) {
			r.figures[key] = max(r.figures[key], v)
		}
	}
}
