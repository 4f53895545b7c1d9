package sim

import (
	"context"
	"time"

	"github.com/kvcluster/kvcluster/shard/catalog"
)

func (w *world) engine(s *Step) *engine {
	e := w.engines[s.A%len(w.engines)]
	w.logf("engine %s, at batch %d", e.id, e.seq)
	return e
}

func (w *world) engineRestartsInPlace(s *Step) { w.engine(s).restartInPlace() }
func (w *world) engineRestarts(s *Step)        { w.engine(s).restart() }
func (w *world) engineDisconnects(s *Step)     { w.net.mem.Disconnect(w.engine(s).endpoint) }

// engineRestartsAhead restarts an engine and withholds batches until it has reached its previous sequence
// number. Only the content of the batches reveals the restart.
func (w *world) engineRestartsAhead(s *Step) {
	e := w.engine(s)
	before := e.seq
	e.restart()
	for e.seq < before+uint64(s.B%3) {
		e.random(w.rng)
		e.withhold()
	}
}

func (w *world) engineFreezes(s *Step) {
	e := w.engine(s)
	e.frozen = true
	w.net.mem.Freeze(e.endpoint)
}

func (w *world) engineWithholds(s *Step) {
	e := w.engine(s)
	for range w.unsent(e, 1+s.B%3) {
		e.random(w.rng)
		e.withhold()
	}
}

// unsent prepares for n unpublished batches and returns n. After a restart in place, the next published
// batch could have exactly the sequence number expected from the previous run, which would make the restart
// undetectable. In that case unsent publishes one batch first.
func (w *world) unsent(e *engine, n int) int {
	if e.unseen && e.seq+uint64(n) == e.expected {
		w.batch(e)
	}
	return n
}

func (w *world) engineLoses(s *Step) {
	e := w.engine(s)
	for range w.unsent(e, 1+s.B%2) {
		e.random(w.rng)
		e.lose()
	}
	w.batch(e)
}

func (w *world) engineClears(s *Step) {
	e := w.engine(s)
	e.clear()
	w.batch(e)
}

// engineRegistersAnew unregisters an engine and registers it again. The engine itself is unaffected.
func (w *world) engineRegistersAnew(s *Step) {
	e, at := w.engine(s), pick(w.up(), s.B)
	if at == nil {
		return
	}
	e.causes.registrations++
	w.background(10*time.Second, at, func(ctx context.Context, p *process) error {
		if err := p.member.Node().Unregister(ctx, catalog.Unregistration{Worker: e.id, Model: groupKey.Model}); err != nil {
			return err
		}
		return p.member.Node().Register(ctx, e.registration())
	}, func(err error) { w.logf("register anew %s: %v", e.id, err) })
}

// trafficInterval is the mean time between two rounds of traffic.
const trafficInterval = 40 * time.Millisecond

// traffic publishes batches and sends queries for the duration d.
func (w *world) traffic(d time.Duration) {
	for until := time.Now().Add(d); time.Now().Before(until) && !w.failed(); {
		for _, e := range w.engines {
			if e != w.idle.engine && w.rng.IntN(3) == 0 {
				w.batch(e)
			}
		}
		w.guestTraffic()
		if w.cfg.BusyClients {
			w.busyClients()
		}
		if up := w.up(); len(up) > 0 {
			for range 1 + w.rng.IntN(2) {
				w.query(up[w.rng.IntN(len(up))], w.rng.IntN(numPrompts), time.Duration(w.rng.Int64N(int64(4*time.Millisecond))))
			}
		}
		w.tick(1 + time.Duration(w.rng.Int64N(int64(2*trafficInterval))))
	}
}

// batch publishes a batch of random events, with new markers if none are awaited and sometimes otherwise.
func (w *world) batch(e *engine) {
	for range 1 + w.rng.IntN(3) {
		e.random(w.rng)
	}
	if e.mark == nil || w.rng.IntN(10) == 0 {
		e.addMarkers()
	}
	e.send()
}

// thaw lets the batches of a frozen engine through again.
func (w *world) thaw(e *engine) {
	if e.frozen {
		e.frozen = false
		w.net.mem.Heal(e.endpoint)
	}
}
