package sim

import (
	"context"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster/snapshot"
)

// snapshotEvery picks a schedule's interval between index snapshots.
func snapshotEvery(rng *rand.Rand) time.Duration {
	return []time.Duration{0, 700 * time.Millisecond, 4 * time.Second}[rng.IntN(3)]
}

// snapshot makes a node write an index snapshot.
func (w *world) snapshot(s *Step) {
	n := pick(w.up(), s.A)
	if n == nil {
		return
	}
	w.background(5*time.Second, n, func(ctx context.Context, p *process) error {
		_, err := p.member.Snapshot(ctx)
		return err
	}, func(err error) { w.logf("snapshot of %s: %v", n.name, err) })
}

// damageSnapshot corrupts a node's snapshot file. The node detects the damage at its next start.
func (w *world) damageSnapshot(s *Step) {
	saved := func(n *node) bool { return slices.Contains(n.disk.Names(), snapshot.FileName) }
	n := pick(w.which(func(n *node) bool { return saved(n) && !n.up() }), s.A)
	if n == nil { // a running node mostly overwrites the file before it reads it
		n = pick(w.which(saved), s.A)
	}
	if n != nil && n.disk.Damage(snapshot.FileName, w.rng.Uint64(), s.B%2 == 0) {
		w.logf("the snapshot of %s is damaged", n.name)
	}
}

// refused reports whether the node has rejected a damaged snapshot.
func (n *node) refused() bool { return slices.Contains(n.disk.Names(), snapshot.BadName) }

func (w *world) killAll(s *Step) {
	w.logf("all are killed")
	w.downAndUp(s, (*node).kill)
}

func (w *world) stopAll(s *Step) {
	w.logf("all are told to end")
	w.downAndUp(s, (*node).shutDown)
}

// faultDuringOutage makes an engine restart or lose a batch while all nodes are down. In half of the cases
// the engine then publishes until it has reached its previous sequence number.
func (w *world) faultDuringOutage(e *engine) {
	before := e.seq
	switch w.rng.IntN(3) {
	case 0:
		e.restart()
	case 1:
		e.restartInPlace()
	case 2:
		e.lose()
	}
	w.logf("engine %s has restarted or lost a batch, unheard, at batch %d", e.id, before)
	if w.rng.IntN(2) == 0 {
		for before += w.rng.Uint64N(4); e.seq < before; {
			w.batch(e)
		}
	}
}

// endsWithin is how long a process may take to stop.
const endsWithin = 30 * time.Second

// downAndUp stops all processes at once and restarts them in random order, together or one at a time.
// In a quarter of the cases one node stays down.
func (w *world) downAndUp(s *Step, end func(*node)) {
	all := w.which((*node).running)
	for _, n := range all {
		end(n)
	}
	down := func() string {
		for _, n := range all {
			if !n.gone {
				return n.name + " does not end"
			}
		}
		return ""
	}
	if problem := w.awaitAll(endsWithin, down); problem != "" {
		w.fail("%s", problem)
		return
	}
	for _, e := range w.engines {
		if len(e.incarnations) > 0 {
			e.cold = e.incarnations[len(e.incarnations)-1].id
		}
		if e != w.idle.engine && w.rng.IntN(4) == 0 {
			w.faultDuringOutage(e)
		}
	}
	w.rng.Shuffle(len(all), func(i, k int) { all[i], all[k] = all[k], all[i] })
	if s.A%4 == 0 && len(all) > 0 {
		all = all[1:]
	}
	for _, n := range all {
		if s.B%3 > 0 {
			w.traffic(pauseOf(w.rng))
		}
		w.restart(n)
	}
}
