package sim

import (
	"context"
	"encoding/binary"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
)

// clientTimeout bounds a client's Raft request. It is shorter than most elections, so the outcome of some
// commands is unknown.
const clientTimeout = 500 * time.Millisecond

// client proposes a command at one node and requests a read index at a random node shortly afterwards.
// The command aborts a layout change that does not exist, so it changes nothing.
func (w *world) client(s *Step) {
	up := w.up()
	if len(up) == 0 {
		return
	}
	at, other := pick(up, int(s.Seed%1000)), pick(up, int(s.Seed/1000%1000))
	w.background(clientTimeout, at, func(ctx context.Context, p *process) error {
		return w.propose(ctx, p, state.Command{Abort: new(uint64(1))})
	}, func(error) {})
	w.background(clientTimeout, other, func(ctx context.Context, p *process) error {
		time.Sleep(time.Duration(s.Seed / 1e6 % uint64(20*time.Millisecond)))
		known := w.ledger.committed()
		index, err := p.member.Control().ReadIndex(ctx)
		if err == nil {
			w.check(w.ledger.read(p.node.name, known, index))
		}
		return err
	}, func(error) {})
}

// propose submits a command to a node and records it and its result in the ledger.
func (w *world) propose(ctx context.Context, p *process, c state.Command) error {
	binary.LittleEndian.PutUint64(c.ID[:], uint64(w.given.Add(1)))
	given := w.ledger.submitted(p.node.name, c.ID)
	r, err := p.member.Control().Propose(ctx, c)
	if err != nil {
		return err
	}
	w.ledger.responded(given, r)
	return r.Err()
}

// check records a failure unless problem is empty.
func (w *world) check(problem string) {
	if problem != "" {
		w.fail("%s", problem)
	}
}

// compareMaps checks the shard map age that each lease holder with an outdated shard map reports.
func (w *world) compareMaps() {
	for _, n := range w.nodes {
		if !n.responds() {
			continue
		}
		index := n.member.Control().View().Index
		if later, _ := w.ledger.after(index); later == 0 {
			continue
		}
		if s := n.member.Search().Stats(); s.LeaseHeld {
			w.check(w.ledger.checkMapAge(n.name, index, min(s.MapAge, tServe)))
		}
	}
}

// compareLog checks all commands and shard maps against the first complete Raft log of a running node.
func (w *world) compareLog() {
	for _, n := range w.up() {
		log, err := entries(n.log)
		switch {
		case err != nil:
			w.fail("read the log of %s: %v", n.name, err)
			return
		case len(log) > 0:
			w.check(w.ledger.record(log))
			return
		}
	}
}
