package overflow

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/transport"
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
	run            func(*trial) error
	budget, blocks int    // the defaults
	format         string // the only one; "" = both
}

var rows = []row{
	{name: "over", run: (*trial).over, budget: 1024 * mib},
	{name: "over4", run: (*trial).farOver, budget: 1024 * mib},
	{name: "host", run: (*trial).host, budget: 2048 * mib, blocks: hostRanks * 3e6, format: "dynamo"},
	{name: "raise", run: (*trial).raise, budget: 1024 * mib, format: "dynamo"},
	{name: "density", run: func(t *trial) error { return t.density(true) }, blocks: 130e6},
	{name: "density-dumps", run: func(t *trial) error { return t.density(false) }, blocks: 130e6, format: "dynamo"},
	{name: "window", run: func(t *trial) error { return t.hybridDensity(windowTokens, t.Tokens/turns) }, blocks: 20e6, format: "vllm"},
	{name: "window-all", run: func(t *trial) error { return t.hybridDensity(windowTokens, t.PageSize) }, blocks: 20e6, format: "vllm"},
	{name: "mamba", run: func(t *trial) error { return t.hybridDensity(t.PageSize, t.Tokens/turns) }, blocks: 20e6, format: "vllm"},
	{name: "queries", run: func(t *trial) error { return t.longQueries(1, 0.72) }, budget: 1024 * mib, format: "vllm"},
	{name: "queries-full", run: func(t *trial) error { return t.longQueries(1, 0.93) }, budget: 1024 * mib, format: "vllm"},
	{name: "queries3", run: func(t *trial) error { return t.longQueries(3, 0.6) }, budget: 1024 * mib, format: "vllm"},
	{name: "resume", run: (*trial).resume, budget: 1024 * mib},
	{name: "repair", run: (*trial).repair, budget: 1024 * mib},
	{name: "join", run: (*trial).join, budget: 1024 * mib, format: "dynamo"},
	{name: "restart", run: (*trial).restart, blocks: 65e6},
	{name: "sized", run: func(t *trial) error { return t.sized(4, 0) }, blocks: 45e6},
	{name: "sized-host", run: func(t *trial) error { return t.sized(3, 4) }, blocks: 20e6},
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
func (t *trial) overflow(multiple float64, d time.Duration) (during, end scores, err error) {
	if err = t.measureFit(); err == nil {
		err = t.load(1, int(multiple*float64(t.fit.blocks)))
	}
	if err != nil {
		return during, end, err
	}
	began, l := time.Now(), t.overflowTraffic()
	if during, err = t.play(l, after(d)); err != nil {
		return during, end, err
	}
	if end, err = t.audit(l.newSince(began)); err != nil {
		return during, end, err
	}
	t.find("overflow", end.all.low > 0, "%d of %d conversations lack blocks after %v with %.0f new blocks a second", end.all.low, end.all.asked, d, l.blocks)
	return during, end, nil
}

const (
	scoredText = "%.1f %% of the held blocks during the run, and %.1f %% at its end"
	newText    = "%.1f %% of %d were exact during the run, and %.1f %% of %d at its end"
)

func (t *trial) over() error {
	during, end, err := t.overflow(slightOverflow, t.Duration)
	if err != nil {
		return err
	}
	a, b := during.all.scoredPercent(), end.all.scoredPercent()
	t.find("scored", min(a, b) >= minScoredPercent, scoredText, a, b)
	a, b = during.fresh.exactPercent(), end.fresh.exactPercent()
	// The samples of a short run may miss the new conversations. The audit asks for all of them.
	t.find("new", (a >= minExactPercent || during.fresh.asked == 0) && b >= minExactPercent, newText, a, during.fresh.asked, b, end.fresh.asked)
	if t.Budget == 0 {
		return t.findGrowth()
	}
	return nil
}

// findGrowth compares the node's peak RSS with that of a node that loads the same fleet without --memory-limit.
func (t *trial) findGrowth() error {
	free := t.beside("unlimited")
	free.IndexLimit, free.out = 0, io.Discard
	if err := free.run(t.ctx, func(free *trial) error { return free.load(1, t.fleet.Held()) }); err != nil {
		return fmt.Errorf("load the fleet without a limit: %w", err)
	}
	with, without := t.serving()[0].Memory("VmHWM"), free.all[0].peak
	t.find("growth", with <= maxGrowth*without, "peak RSS %.0f MiB, and %.0f MiB without the limit", with/mib, without/mib)
	return nil
}

func (t *trial) farOver() error {
	during, end, err := t.overflow(largeOverflow, t.Duration)
	if err != nil {
		return err
	}
	t.note("scored", scoredText, during.all.scoredPercent(), end.all.scoredPercent())
	t.note("new", newText, during.fresh.exactPercent(), during.fresh.asked, end.fresh.exactPercent(), end.fresh.asked)
	return nil
}

func (t *trial) raise() error {
	if t.IndexLimit > 0 {
		return errors.New("a running node cannot raise --memory-limit: use -budget for this row")
	}
	_, s, err := t.overflow(slightOverflow, min(t.Duration, 30*time.Second))
	if err != nil {
		return err
	}
	t.findPeak(t.serving()[0].Memory("VmHWM"))
	if err := t.setBudget(t.Budget * 3 / 2); err != nil {
		return err
	}
	t.logf("the budget is now %d MiB", t.Budget/mib)
	began := time.Now()
	for s.all.low > 0 && time.Since(began) < maxRefill {
		if s, err = t.play(t.overflowTraffic(), after(5*time.Second)); err == nil && s.all.low == 0 {
			s, err = t.audit(began)
		}
		if err != nil {
			return err
		}
	}
	took := time.Since(began)
	t.find("refill", s.all.low == 0 && took <= maxRefill, "%d of %d conversations are low %.0f s after the budget was raised", s.all.low, s.all.asked, took.Seconds())
	return nil
}

// findExact checks every conversation.
func (t *trial) findExact() error {
	s, err := t.audit(time.Time{})
	if err == nil {
		t.find("exact", s.all.exactPercent() == 100, "%d of %d conversations", s.all.asked-s.all.low, s.all.asked)
	}
	return err
}

// host loads the large ranks while worker 0 publishes markers.
func (t *trial) host() error {
	c := t.shape(t.Blocks)
	c.Workers, c.HostCapacity = 1+hostRanks, t.Blocks/hostRanks
	c.Capacity = min(c.Capacity, c.HostCapacity/3)
	if err := t.open(1, c); err != nil {
		return err
	}
	if err := t.subscribe(1); err != nil {
		return err
	}
	t.fleet.Prefill(0)
	for i := range hostRanks {
		t.fleet.Warm(1 + i)
	}
	if _, err := t.markerDelay(); err != nil {
		return err
	}
	began, registered := time.Now(), make(chan error, 1)
	go func() { registered <- t.register(1, c.Workers) }()
	longest, markers, err := t.markUntilRead()
	t.find("wait", longest <= maxStreamWait, "another stream's %d events showed within %.3f s", markers, longest.Seconds())
	if err := cmp.Or(<-registered, err); err != nil {
		return err
	}
	t.note("fleet", "%d ranks with %d host blocks each, loaded in %.0f s", hostRanks, c.HostCapacity, time.Since(began).Seconds())
	for i := range c.Workers { // the streams must go on from their dumps
		t.fleet.Prefill(i)
	}
	return t.findExact()
}

// markUntilRead publishes markers until the node has read all other streams, and returns the longest delay.
func (t *trial) markUntilRead() (longest time.Duration, markers int, err error) {
	for expired, read := after(t.Timeout), false; !read; {
		began := time.Now()
		unread := t.allRead()
		if unread != nil && expired() {
			return longest, markers, fmt.Errorf("wait %v for the dumps: %w", t.Timeout, unread)
		}
		longest, read = max(longest, time.Since(began)), unread == nil // a stall may begin during this request
		for done := after(time.Second); !done(); time.Sleep(10 * time.Millisecond) {
			delay, err := t.markerDelay()
			longest, markers = max(longest, delay), markers+1
			if err != nil {
				return longest, markers, err
			}
		}
	}
	return longest, markers, nil
}

// markerDelay returns the time from a store of worker 0 to its score.
func (t *trial) markerDelay() (time.Duration, error) {
	tokens := t.fleet.Mark(0, 1)
	for began := time.Now(); time.Since(began) < t.Timeout; time.Sleep(2 * time.Millisecond) {
		if r, err := t.query(0, tokens); err != nil || r.Instances[string(pacedfleet.ID(0))].GPU > 0 {
			return time.Since(began), err
		}
	}
	return t.Timeout, fmt.Errorf("a block of worker %s has no score after %v", pacedfleet.ID(0), t.Timeout)
}

func (t *trial) density(fromEvents bool) error {
	t.FromEvents = fromEvents
	return t.findDensity(t.shape(t.Blocks), maxBlockBytes)
}

// hybridDensity takes the window and the distance of checkpoints in tokens.
func (t *trial) hybridDensity(window, interval int) error {
	fleet := t.shape(t.Blocks)
	fleet.Group = pacedfleet.StateGroup{Window: window / t.PageSize, Interval: interval / t.PageSize}
	if interval <= window {
		return t.findDensity(fleet, maxRetainedBlockBytes)
	}
	return t.findDensity(fleet, maxHybridBlockBytes)
}

func (t *trial) findDensity(fleet pacedfleet.Config, maxBytes float64) error {
	const rest = 15 * time.Second // in which the node can return the memory of loading
	if err := t.loadFleet(1, fleet); err != nil {
		return err
	}
	cpu, err := t.serving()[0].CPU()
	t.note("load", "%.1f CPU seconds", cpu.Seconds())
	if err := errors.Join(err, t.findExact(), transport.Sleep(t.ctx, rest)); err != nil {
		return err
	}
	n, blocks := t.serving()[0], float64(t.fleet.Held())
	each := n.Memory("VmRSS") / blocks
	t.find("density", each <= maxBytes, "%.1f B of RSS per block after a rest of %v, and %.1f B at the peak", each, rest, n.Memory("VmHWM")/blocks)
	return nil
}

func (t *trial) restart() error {
	const (
		rest          = 15 * time.Second // in which streams return to the last node
		cacheLifetime = 30 * time.Minute // so that most prompts stay old
	)
	t.NodeFlags = append([]string{"--query-deadline=100ms"}, t.NodeFlags...) // the default, so that a waiting read scores low
	if err := t.load(3, t.Blocks); err != nil {
		return err
	}
	if err := errors.Join(t.awaitBalance(), t.findExact()); err != nil {
		return err
	}
	restarted := make(chan error, 1)
	go func() {
		restarted <- errors.Join(transport.Sleep(t.ctx, staleBound), t.restartAll(), transport.Sleep(t.ctx, rest))
	}()
	began := time.Now()
	s, err := t.play(traffic{blocks: float64(t.Blocks) / cacheLifetime.Seconds(), queries: 100, oldPrompts: true}, func() bool { return len(restarted) > 0 })
	if err != nil {
		t.abort(err)
	}
	if err := cmp.Or(err, <-restarted); err != nil {
		return err
	}
	t.find("old", s.all.exactPercent() == 100, "%d of %d old prompts scored low in %.0f s, %d of them marked", s.all.low, s.all.asked, time.Since(began).Seconds(), s.all.lowMarked)
	return t.findExact()
}
