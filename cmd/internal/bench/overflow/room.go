package overflow

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvcluster/kvcluster/router/api"
)

const (
	maxFailover, maxDropping = 10 * time.Second, 30 * time.Second
	// threeHold is the fleet, in times what fits in one node, that three nodes hold with two replicas and two do not.
	threeHold = 1.2
	grace     = 15 * time.Second
)

// repair kills one of three nodes whose share the others cannot hold, and then adds two.
func (t *trial) repair() error {
	if err := t.measureFit(); err != nil {
		return err
	}
	t.NodeFlags = append([]string{fmt.Sprint("--grace=", grace)}, t.NodeFlags...)
	if err := t.load(3, int(threeHold*float64(t.fit.blocks))); err != nil {
		return err
	}
	l := t.overflowTraffic()
	_, err := t.play(l, after(grace))
	if err := errors.Join(err, t.awaitBalance(), t.findExactWithin("load", time.Now(), maxRefill), t.findProblem("no_spare_room")); err != nil {
		return err
	}
	before, err := t.dropped()
	ofVictim, unread := t.serving()[1].dropped(t.ctx)
	if err := errors.Join(err, unread, t.kill(1)); err != nil {
		return err
	}
	before -= ofVictim
	if err := t.findExactWithin("kill", time.Now(), maxFailover); err != nil {
		return err
	}
	_, err = t.play(l, after(2*grace))
	if err := errors.Join(err, t.findProblem("no_room"), t.startTogether(1, 3)); err != nil {
		return err
	}
	if err := errors.Join(t.awaitBalance(), t.findExact()); err != nil {
		return err
	}
	now, err := t.dropped()
	t.find("dropped", now == before, "%.0f blocks from the kill until four nodes had two replicas", now-before)
	return err
}

// join adds three nodes to one that drops blocks.
func (t *trial) join() error {
	if _, _, err := t.overflow(slightOverflow, min(t.Duration, grace)); err != nil {
		return err
	}
	began, lastDrop, dropped := time.Now(), time.Duration(0), 0.0
	if err := t.startTogether(1, 2, 3); err != nil {
		return err
	}
	for time.Since(began) < maxDropping+grace {
		_, played := t.play(t.overflowTraffic(), after(2*time.Second))
		now, err := t.dropped()
		if err := errors.Join(played, err); err != nil {
			return err
		}
		if now > dropped {
			lastDrop, dropped = time.Since(began), now
		}
	}
	if err := errors.Join(t.findExactWithin("joins", began, maxRefill), t.awaitBalance()); err != nil {
		return err
	}
	now, err := t.dropped()
	t.find("dropping", lastDrop <= maxDropping && now == dropped, "it ended within %.0f s of the joins; %.0f blocks were dropped later", lastDrop.Seconds(), now-dropped)
	return err
}

func (t *trial) startTogether(nodes ...int) error {
	var group errgroup.Group
	for _, i := range nodes {
		group.Go(func() error { return t.startNode(i) })
	}
	return group.Wait()
}

// findExactWithin checks that an audit which begins within a limit finds every conversation exact.
func (t *trial) findExactWithin(event string, at time.Time, limit time.Duration) error {
	for {
		if err := t.drain(); err != nil {
			return err
		}
		took := time.Since(at) + time.Second // for which audit waits
		s, err := t.audit(at)
		if err != nil {
			return err
		}
		if s.all.low == 0 || took > limit {
			t.find(event, s.all.low == 0 && took <= limit, "%d of %d conversations are low after %.0f s", s.all.low, s.all.asked, took.Seconds())
			return nil
		}
	}
}

func (t *trial) findProblem(kind string) error {
	s, err := t.serving()[0].status(t.ctx)
	t.find("status", slices.ContainsFunc(s.Problems, func(p api.Problem) bool { return p.Kind == kind }), "%s among %v", kind, s.Problems)
	return err
}

// dropped returns the blocks that the nodes in service have dropped.
func (t *trial) dropped() (sum float64, _ error) {
	for _, n := range t.serving() {
		blocks, err := n.dropped(t.ctx)
		if err != nil {
			return 0, err
		}
		sum += blocks
	}
	return sum, nil
}
