package fleetbench

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/driver"
	"github.com/kvcluster/kvcluster/chaos/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

const (
	fleetClients = 8 // that register and unregister at the same time
	// waveBlocks bounds the blocks that the nodes replay at once. Small caches all fit in one wave.
	waveBlocks = 4 << 20
	// rolloutStep is the least time in which each client replaces one engine. Without it, the clients would fill the machine.
	rolloutStep = 400 * time.Millisecond
	// completeFor is how long all responses must be complete for a failover to have ended.
	completeFor = time.Second
)

// register lasts until every worker's history has been replayed.
func (r *fleetRun) register() {
	if r.cfg.selects("replace") { // they need generators of their own, which can end
		r.oldest = r.openEngines(max(1, r.workers/10))
	}
	r.openEngines(r.workers - r.oldest.len())
	r.queries.systemHeld = pacedfleet.SystemTokens
	r.setQueries(1)
	r.loading = true
	var used driver.Usage
	r.change(func() { used = r.Measure(func() { r.admit(group{0, r.workers}, r.registerOne) }) })
	r.loading = false
	r.set(fleetRegister, used.Wall)
	r.set(fleetRegisterCPU, used.CPU)
}

func (r *fleetRun) openEngines(n int) group {
	return r.engines.open(n, r.cfg.cacheBlocks(), r.cfg.EventRate)
}

// unregister removes as many workers as the smallest fleet has, and then registers them again.
func (r *fleetRun) unregister() {
	g := group{0, r.cfg.Workers[0]}
	r.engines.expect(g, changing)
	used := r.Measure(func() { r.each(g, r.unregisterOne) })
	r.engines.expect(g, absent)
	r.set(fleetUnregister, used.Wall)
	r.set("unregister_cpu_s", used.CPU)
	if g.len() < r.workers { // without workers, the model is unknown
		r.sendUntilComplete(r.queries.client, noWorker)
	}
	r.settle(func() { r.admit(g, r.registerOne) })
}

// replace is a rollout: a new engine registers for each of the oldest tenth, which unregister and end.
func (r *fleetRun) replace() {
	old, fresh := r.oldest, r.openEngines(r.oldest.len())
	r.engines.expect(old, changing)
	r.change(func() {
		r.admit(fresh, func(worker int) {
			next := time.Now().Add(rolloutStep)
			r.registerOne(worker)
			r.unregisterOne(old.from + worker - fresh.from)
			r.Sleep(time.Until(next))
		})
		r.engines.expect(old, absent)
		r.setQueries(1) // no query may be left that still needs their generator
		r.engines.close(old)
	})
}

// admit calls register for each worker, and waits until the nodes have replayed their caches.
func (r *fleetRun) admit(g group, register func(worker int)) {
	size := waveBlocks / r.cfg.cacheBlocks()
	for from := g.from; from < g.to; from += size {
		wave := group{from, min(from+size, g.to)}
		r.engines.expect(wave, changing)
		r.each(wave, register)
		for _, n := range r.Nodes() {
			r.Await("the new workers' scores", func() error { return r.checkCredit(n, wave) })
		}
		r.engines.expect(wave, registered)
	}
}

// each takes a step for the workers, with several clients.
func (r *fleetRun) each(g group, step func(worker int)) {
	r.Each(g.len(), fleetClients, func(i int) { step(g.from + i) })
}

func (r *fleetRun) registerOne(worker int) {
	bench.Must(r.Pick(worker).HTTP.Register(r, r.engines.engine(worker).registration))
}

func (r *fleetRun) unregisterOne(worker int) {
	bench.Check(r.Pick(worker).HTTP.Unregister(r, pacedfleet.ID(worker), pacedfleet.Model))
}

// checkCredit returns nil if a node credits the workers with the system prompt, in a complete response.
func (r *fleetRun) checkCredit(n *driver.Node, g group) error {
	scores, err := n.HTTP.QueryRanks(r, client.Query{Model: pacedfleet.Model, Tokens: r.queries.system})
	if err != nil {
		return err
	}
	numbers, credited := numberingOf(scores.Table), 0
	for _, run := range scores.Runs {
		for _, worker := range numbers.workers[run.First:run.End] {
			if g.from <= worker && worker < g.to && run.GPU == pacedfleet.SystemTokens {
				credited++
			}
		}
	}
	if marked := scores.Partial || scores.Stale; marked || credited < g.len() {
		return fmt.Errorf("%s credits %d of %d new workers; marked: %v", n.Name, credited, g.len(), marked)
	}
	return nil
}

// victim returns the node with the most blocks other than the leader, so that no run includes an election.
func (r *fleetRun) victim() int {
	members := bench.Must(driver.Get[[]api.Member](r, r.Pick(0), "members"))
	members = slices.DeleteFunc(members, func(m api.Member) bool { return m.Role == "leader" || nodeNamed(r.Nodes(), m.Name) == nil })
	bench.Require(len(members) > 0, bench.ErrCluster, "/members lists no node but the leader")
	fullest := slices.MaxFunc(members, func(a, b api.Member) int { return cmp.Compare(a.Blocks, b.Blocks) })
	return nodeNamed(r.Nodes(), fullest.Name).Index
}

func (r *fleetRun) kill() {
	r.down = r.victim()
	c := r.change(func() { r.Kill(r.down) })
	began := c.readings[0]
	end := lastMark(r.queries.Since(began.at), began.at, c.reassigned)
	next, _ := slices.BinarySearchFunc(c.readings, end, func(r reading, t time.Time) int { return r.at.Compare(t) })
	r.set(fleetFailover, end.Sub(began.at).Seconds())
	r.set("failover_cpu_s", c.readings[min(next, len(c.readings)-1)].since(began).CPU)
}

// lastMark returns the end of the last incomplete query of a failover. Responses may be complete before the node's
// death is noticed, so only a pause after its streams were reassigned counts.
func lastMark(outcomes driver.Outcomes, began, reassigned time.Time) time.Time {
	last := began
	for _, o := range outcomes {
		if o.Complete {
			continue
		}
		if min(o.Done.Sub(last), o.Done.Sub(reassigned)) >= completeFor {
			break
		}
		last = o.Done
	}
	return last
}

// restart starts the node that has ended, with its data directory.
func (r *fleetRun) restart() { r.change(func() { r.BeginNode(r.down) }) }

func (r *fleetRun) join() { r.change(func() { r.BeginNode(fleetNodes) }) }

// stop is planned maintenance. It lasts at least until the process has exited.
func (r *fleetRun) stop() {
	r.down = r.victim()
	r.change(func() { r.Terminate(r.Retire(r.down)) })
}
