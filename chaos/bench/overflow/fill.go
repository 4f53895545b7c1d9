package main

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/driver"
	"github.com/kvcluster/kvcluster/chaos/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/router/api"
)

const (
	turns, batchesPerTurn = 7, 4
	// deviceConversations fit on a worker's device, unless the fleet would have fewer than minWorkers or more
	// than Config.MaxWorkers.
	deviceConversations, minWorkers = 10, 8
	// Caches fill in steps of at most maxStep bytes of events, and one byte per block of the fleet.
	maxStep = 16 * mib
	// fillReplay is the batches that a replay buffer keeps meanwhile.
	fillReplay = 200
)

// shape returns a fleet that holds the given blocks on its devices.
func (t *trial) shape(blocks int) pacedfleet.Config {
	conversation := t.Tokens / t.PageSize
	c := pacedfleet.Config{
		Workers: max(minWorkers, min(t.MaxWorkers, blocks/(deviceConversations*conversation))), PageSize: t.PageSize, PromptBlocks: conversation / turns,
		Turns: turns, Batches: batchesPerTurn, Seed: t.Seed, Dynamo: t.dynamo,
	}
	c.Capacity = blocks / c.Workers
	c.Libzmq, c.Replay = !t.dynamo, !t.dynamo
	return c
}

// allRead returns nil if the nodes have read all that the fleet has published.
func (t *trial) allRead() error {
	unread := map[api.ID]uint64{}
	for i := range t.fleet.Workers {
		if sequence, published := t.fleet.Sequence(i); published {
			unread[pacedfleet.ID(i)] = sequence
		}
	}
	return t.cluster.CheckRead(unread, func(id api.ID) bool {
		_, exists := t.fleet.WorkerOf(id)
		return exists
	})
}

// drain has all workers store a marker, and waits until each has scored for it.
func (t *trial) drain() {
	q, seen := t.fleet.Query(t.fleet.Mark(0, t.fleet.Workers)), map[string]api.Score{}
	t.lastBeat = time.Now()
	t.cluster.Await("the nodes to read all events", func() error {
		r, err := t.first().HTTP.Query(t, q)
		if err != nil {
			return err
		}
		maps.Copy(seen, r.Instances)
		if len(seen) == t.fleet.Workers {
			return nil
		}
		t.beat()
		return fmt.Errorf("%d of %d workers score for their marker", len(seen), t.fleet.Workers)
	})
}

// beat keeps a waiting fleet from falling silent, which a real one does not do for a slow node.
func (t *trial) beat() {
	const perSecond, shortest = 1500, 200 * time.Millisecond
	if time.Since(t.lastBeat) >= max(shortest, time.Duration(t.fleet.Workers)*time.Second/perSecond) {
		t.lastBeat = time.Now()
		t.fleet.Heartbeat()
	}
}

// load starts the nodes and a fleet, and returns when the nodes have read its full caches.
func (t *trial) load(nodes int, c pacedfleet.Config) {
	t.open(nodes, c)
	f, all, began, source := t.fleet, driver.Range(0, c.Workers), time.Now(), "events"
	if t.dynamo && !t.FromEvents {
		source = "dumps"
		for _, i := range all {
			f.Warm(i)
		}
		f.Register(all)
		t.cluster.Await("the nodes to read all dumps", t.allRead)
	} else {
		f.Subscribe(all, f.Announce)
		for slices.ContainsFunc(all, func(i int) bool { return !f.Full(i) }) {
			t.fillSome(min(maxStep, f.Workers*f.Capacity))
		}
		t.trimReplay()
	}
	text := fmt.Sprintf("%.2f M blocks of %d workers, loaded from %s in %.0f s", float64(f.Held())/1e6, f.Workers, source, time.Since(began).Seconds())
	t.note("fleet", "%s", text)
	t.logf("%s", text)
}

// loadTimesFit is load for a multiple of what fits in one node.
func (t *trial) loadTimesFit(nodes int, multiple float64, flags ...string) {
	t.measureFit()
	t.NodeFlags = append(flags, t.NodeFlags...)
	t.load(nodes, t.shape(int(multiple*float64(t.fit.blocks))))
}

func (t *trial) trimReplay() {
	for i := range t.fleet.Workers {
		t.fleet.TrimReplay(i, fillReplay)
	}
}

// fillSome publishes about that many bytes of prompts, one worker after another, and waits until they are read.
// Full workers go on too, so that blocks have the same ages everywhere.
func (t *trial) fillSome(bytes int) {
	t.trimReplay()
	for before := t.fleet.Published().Bytes; t.fleet.Published().Bytes < before+bytes; t.prompts++ {
		t.fleet.Prefill(t.prompts % t.fleet.Workers)
	}
	t.drain()
}

// capacity is what fits in one node.
type capacity struct {
	blocks int
	method string
}

// measureFit sets t.fit, unless that is known, with a node and a fleet of its own.
func (t *trial) measureFit() {
	if t.fit.blocks == 0 {
		t.Part("measure what fits", func(s *bench.Scenario) { bench.Check(t.beside("fit").run(s, (*trial).fillToLimit)) })
	}
	text := fmt.Sprintf("%d blocks (%s): %.1f B of the limit each", t.fit.blocks, cmp.Or(t.fit.method, "given"), float64(t.limit())/float64(t.fit.blocks))
	t.note("fits", "%s", text)
	t.logf("what fits is %s", text)
}

func (t *trial) limit() int { return cmp.Or(t.IndexLimit, t.Budget) }

// fillToLimit fills a node until it drops blocks or exceeds its budget.
func (t *trial) fillToLimit() {
	const roughBlockBytes = 32 // selects only the number of workers and the size of a step
	guess := t.limit() / roughBlockBytes
	c := t.shape(guess)
	c.Capacity *= 8
	t.open(1, c)
	t.fleet.Subscribe(driver.Range(0, c.Workers), t.fleet.Announce)
	for range time.Tick(75 * time.Millisecond) { // a small node would be overfull before it reports a drop
		t.fillSome(min(maxStep, guess))
		switch {
		case t.dropped() > 0:
			*t.fit = capacity{t.approachLimit(), "kept by a full node"}
			return
		case t.Budget > 0 && t.first().Memory("VmRSS") > float64(t.Budget):
			*t.fit = capacity{t.fleet.Held(), "RSS passed the budget before any drop"}
			return
		}
		bench.Require(t.fleet.Held() < c.Workers*c.Capacity, bench.ErrCluster, "the node holds all %d blocks of the fleet", t.fleet.Held())
	}
}

// approachLimit finds the most blocks that a full node keeps. A fast fill overshoots that level and a drop
// undershoots it, so this adds a hundredth at a time and gives the node time to drop.
func (t *trial) approachLimit() int {
	const steps, pause = 12, 500 * time.Millisecond
	held, step := make([]int, steps), t.fleet.Published().Bytes/100
	t.Sleep(driver.StaleBound)
	for i := range held {
		held[i] = int(t.cluster.Held()[0])
		t.fillSome(step)
		t.Sleep(pause)
	}
	slices.Sort(held) // the highest samples may precede a late drop
	return held[steps*3/4]
}
