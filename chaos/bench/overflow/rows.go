package main

import (
	"encoding/json"
	"io"
	"slices"
	"time"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/driver"
	"github.com/kvcluster/kvcluster/chaos/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

// The limits of the checks that the package comment lists.
const (
	minScoredPercent, minExactPercent = 65, 95
	maxStreamWait                     = 250 * time.Millisecond
	maxRefill                         = 2 * time.Minute
	maxBlockBytes                     = 42
	maxHybridBlockBytes               = 80
	maxRetainedBlockBytes             = 110 // each block then has a ledger record in the index too
	maxGrowth                         = 1.5 // of the peak RSS due to --memory-limit; garbage varies between runs
)

const (
	slightOverflow, largeOverflow = 1.3, 4 // times what fits
	windowTokens                  = 1024   // as in Gemma 3
	hostRanks                     = 8
)

type row struct {
	name           string
	run            func(*trial)
	budget, blocks int    // the defaults
	format         string // the only one; "" = both
}

var rows = []row{
	{name: "over", run: (*trial).over, budget: 1024 * mib},
	{name: "over4", run: (*trial).farOver, budget: 1024 * mib},
	{name: "host", run: (*trial).host, budget: 2048 * mib, blocks: hostRanks * 3e6, format: "dynamo"},
	{name: "raise", run: (*trial).raise, budget: 1024 * mib, format: "dynamo"},
	{name: "density", run: func(t *trial) { t.density(true) }, blocks: 130e6},
	{name: "density-dumps", run: func(t *trial) { t.density(false) }, blocks: 130e6, format: "dynamo"},
	{name: "window", run: func(t *trial) { t.hybridDensity(windowTokens, t.Tokens/turns) }, blocks: 20e6, format: "vllm"},
	{name: "window-all", run: func(t *trial) { t.hybridDensity(windowTokens, t.PageSize) }, blocks: 20e6, format: "vllm"},
	{name: "mamba", run: func(t *trial) { t.hybridDensity(t.PageSize, t.Tokens/turns) }, blocks: 20e6, format: "vllm"},
	{name: "queries", run: func(t *trial) { t.longQueries(1, 0.72) }, budget: 1024 * mib, format: "vllm"},
	{name: "queries-full", run: func(t *trial) { t.longQueries(1, 0.93) }, budget: 1024 * mib, format: "vllm"},
	{name: "queries3", run: func(t *trial) { t.longQueries(3, 0.6) }, budget: 1024 * mib, format: "vllm"},
	{name: "resume", run: (*trial).resume, budget: 1024 * mib},
	{name: "repair", run: (*trial).repair, budget: 1024 * mib},
	{name: "join", run: (*trial).join, budget: 1024 * mib, format: "dynamo"},
	{name: "restart", run: (*trial).restart, blocks: 65e6},
	{name: "sized", run: func(t *trial) { t.sized(4, 0) }, blocks: 45e6},
	{name: "sized-host", run: func(t *trial) { t.sized(3, 4) }, blocks: 20e6},
}

// overflowTraffic counts a conversation as new until half of what fits was stored after it, because a full node
// rightly drops older ones. With the default turnover, that covers the whole run.
func (t *trial) overflowTraffic() traffic {
	return traffic{
		blocks: t.Turnover * float64(t.fit.blocks) / t.Duration.Seconds(), newFor: time.Duration(float64(t.Duration) / 2 / t.Turnover),
		queries: max(10, 2000/t.Duration.Seconds()), // a sampling error of about 1 %
	}
}

// overflow plays a fleet of a multiple of what fits for d.
func (t *trial) overflow(multiple float64, d time.Duration) (during, end scores) {
	t.loadTimesFit(1, multiple)
	began, l := time.Now(), t.overflowTraffic()
	during = t.play(l, after(d))
	end = t.audit(l.newSince(began))
	t.find("overflow", end.all.low > 0, "%d of %d conversations lack blocks after %v with %.0f new blocks a second", end.all.low, end.all.asked, d, l.blocks)
	return during, end
}

const (
	scoredText = "%.1f %% of the held blocks during the run, and %.1f %% at its end"
	newText    = "%.1f %% of %d were exact during the run, and %.1f %% of %d at its end"
)

func (t *trial) over() {
	during, end := t.overflow(slightOverflow, t.Duration)
	a, b := during.all.scoredPercent(), end.all.scoredPercent()
	t.find("scored", min(a, b) >= minScoredPercent, scoredText, a, b)
	a, b = during.fresh.exactPercent(), end.fresh.exactPercent()
	// The samples of a short run may miss the new conversations. The audit asks for all of them.
	t.find("new", (a >= minExactPercent || during.fresh.asked == 0) && b >= minExactPercent, newText, a, during.fresh.asked, b, end.fresh.asked)
	if t.Budget == 0 {
		t.findGrowth()
	}
}

// findGrowth compares the node's peak RSS with that of a node that loads the same fleet without --memory-limit.
func (t *trial) findGrowth() {
	free := t.beside("unlimited")
	free.IndexLimit, free.out = 0, io.Discard
	t.Part("load the fleet without a limit", func(s *bench.Scenario) {
		bench.Check(free.run(s, func(free *trial) { free.load(1, free.shape(t.fleet.Held())) }))
	})
	with := t.cluster.PeakRSS()
	t.find("growth", with <= maxGrowth*free.peak, "peak RSS %.0f MiB, and %.0f MiB without the limit", with/mib, free.peak/mib)
}

func (t *trial) farOver() {
	during, end := t.overflow(largeOverflow, t.Duration)
	t.note("scored", scoredText, during.all.scoredPercent(), end.all.scoredPercent())
	t.note("new", newText, during.fresh.exactPercent(), during.fresh.asked, end.fresh.exactPercent(), end.fresh.asked)
}

func (t *trial) raise() {
	bench.Require(t.IndexLimit == 0, bench.ErrJob, "a running node cannot raise --memory-limit: use -budget for this row")
	_, s := t.overflow(slightOverflow, min(t.Duration, 30*time.Second))
	t.findPeak(t.cluster.PeakRSS())
	t.setBudget(t.Budget * 3 / 2)
	t.logf("the budget is now %d MiB", t.Budget/mib)
	began := time.Now()
	for s.all.low > 0 && time.Since(began) < maxRefill {
		if s = t.play(t.overflowTraffic(), after(5*time.Second)); s.all.low == 0 {
			s = t.audit(began)
		}
	}
	took := time.Since(began)
	t.find("refill", s.all.low == 0 && took <= maxRefill, "%d of %d conversations are low %.0f s after the budget was raised", s.all.low, s.all.asked, took.Seconds())
}

// host loads the large ranks while worker 0 publishes markers.
func (t *trial) host() {
	c := t.shape(t.Blocks)
	c.Workers, c.HostCapacity = 1+hostRanks, t.Blocks/hostRanks
	c.Capacity = min(c.Capacity, c.HostCapacity/3)
	t.open(1, c)
	t.fleet.Subscribe([]int{0}, t.fleet.Announce)
	t.fleet.Prefill(0)
	for i := range hostRanks {
		t.fleet.Warm(1 + i)
	}
	t.markerDelay()
	began, awaitRegistered := time.Now(), t.Go(func() { t.fleet.Register(driver.Range(1, c.Workers)) })
	longest, markers := t.markUntilRead()
	t.find("wait", longest <= maxStreamWait, "another stream's %d events showed within %.3f s", markers, longest.Seconds())
	awaitRegistered()
	t.note("fleet", "%d ranks with %d host blocks each, loaded in %.0f s", hostRanks, c.HostCapacity, time.Since(began).Seconds())
	for i := range c.Workers { // the streams must go on from their dumps
		t.fleet.Prefill(i)
	}
	t.findExact()
}

// markUntilRead publishes markers until the node has read all other streams, and returns the longest delay.
func (t *trial) markUntilRead() (longest time.Duration, markers int) {
	for expired, read := after(t.Timeout), false; !read; {
		began := time.Now()
		unread := t.allRead()
		bench.Require(unread == nil || !expired(), bench.ErrCluster, "waited %v for the dumps: %w", t.Timeout, unread)
		longest, read = max(longest, time.Since(began)), unread == nil // a stall may begin during this request
		for done := after(time.Second); !done(); time.Sleep(10 * time.Millisecond) {
			longest, markers = max(longest, t.markerDelay()), markers+1
		}
	}
	return longest, markers
}

// markerDelay returns the time from a store of worker 0 to its score.
func (t *trial) markerDelay() time.Duration {
	tokens, began := t.fleet.Mark(0, 1), time.Now()
	for ; t.query(0, tokens).Instances[string(pacedfleet.ID(0))].GPU == 0; time.Sleep(2 * time.Millisecond) {
		bench.Require(time.Since(began) < t.Timeout, bench.ErrCluster, "a block of worker %s has no score after %v", pacedfleet.ID(0), t.Timeout)
	}
	return time.Since(began)
}

func (t *trial) density(fromEvents bool) {
	t.FromEvents = fromEvents
	t.findDensity(t.shape(t.Blocks), maxBlockBytes)
}

// hybridDensity takes the window and the distance of checkpoints in tokens.
func (t *trial) hybridDensity(window, interval int) {
	fleet := t.shape(t.Blocks)
	fleet.Group = pacedfleet.StateGroup{Window: window / t.PageSize, Interval: interval / t.PageSize}
	if interval <= window {
		t.findDensity(fleet, maxRetainedBlockBytes)
	} else {
		t.findDensity(fleet, maxHybridBlockBytes)
	}
}

func (t *trial) findDensity(fleet pacedfleet.Config, maxBytes float64) {
	const rest = 15 * time.Second // in which the node can return the memory of loading
	t.load(1, fleet)
	t.note("load", "%.1f CPU seconds", t.cluster.CPUTime().Seconds())
	t.findExact()
	t.Sleep(rest)
	blocks := float64(t.fleet.Held())
	each := t.cluster.Memory("VmRSS") / blocks
	t.find("density", each <= maxBytes, "%.1f B of RSS per block after a rest of %v, and %.1f B at the peak", each, rest, t.cluster.PeakRSS()/blocks)
}

// longQueries loads a share of what fits in one node, and floods the first node with each kind of large request.
func (t *trial) longQueries(nodes int, share float64) {
	const (
		longClients, longTokens = 64, 1_000_000
		smallTokens             = 8192 // enough to need admission
		minSmallPercent         = 99
		pause                   = 10 * time.Millisecond
	)
	t.loadTimesFit(nodes, share)
	long, small := append(t.queryCalls(longTokens), driver.Call{Path: "/dump"}), t.queryCalls(smallTokens)[0]
	first, before := t.cluster.Nodes()[:1], t.first().Memory("VmRSS")
	for i, name := range []string{"json", "msgpack", "packed", "hashes", "dump"} {
		stopLong, stopSmall := t.cluster.Flood(first, longClients, long[i], pause, 0), t.cluster.Flood(first, 1, small, pause, 0)
		t.Sleep(t.Duration / 5)
		ofSmall, ofLong := stopSmall(), stopLong()
		t.find(name, ofLong.Served > 0 && ofLong.Failed == 0, "%d served, %d refused, %d failed", ofLong.Served, ofLong.Refused, ofLong.Failed)
		t.find("small", ofSmall.Served > 0 && 100*ofSmall.Served >= minSmallPercent*ofSmall.Total(), "%d of %d served meanwhile", ofSmall.Served, ofSmall.Total())
	}
	t.Sleep(5 * time.Second)
	t.findExact()
	t.note("pools", "RSS %.0f MiB before the requests, and %.0f MiB afterwards", before/mib, t.first().Memory("VmRSS")/mib)
	dropped := t.dropped()
	t.find("dropped", dropped == 0, "%.0f blocks", dropped)
}

// queryCalls returns a query as JSON, as MessagePack, packed, and by hashes.
func (t *trial) queryCalls(length int) []driver.Call {
	const maxJSONHashes = 350_000 // within the limit of a body
	held := t.fleet.Newest(0).Tokens
	tokens := slices.Repeat(held, length/len(held)+1)[:length]
	hashes := t.fleet.Hashes(tokens[:min(length, maxJSONHashes*t.PageSize)])
	return []driver.Call{
		driver.Post("/query", "application/json", bench.Must(json.Marshal(t.fleet.Query(tokens)))),
		driver.Post("/query", "application/msgpack", bench.Must(msgpack.Marshal(map[string]any{"model": pacedfleet.Model, "block_size": t.PageSize, "token_ids": tokens}))),
		driver.Post("/query", api.PackedQuery, driver.Packed(map[string]any{"model_name": pacedfleet.Model}, tokens)),
		driver.Post("/query_by_hash", "application/json", bench.Must(json.Marshal(client.Query{Model: pacedfleet.Model, Hashes: hashes}))),
	}
}
