package control

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// install restarts a node with another protocol range.
func (w *world) install(name string, lowest, highest int) {
	if w.node(name).p().running {
		w.kill(name)
	}
	w.node(name).set(func(p *process) {
		p.protocol = lowest
		p.maxProtocol = highest
	})
	w.node(name).start()
}

func (w *world) wantProtocol(when string, want int) {
	w.t.Helper()
	time.Sleep(10 * time.Second)
	for _, n := range w.running() {
		if got := n.p().ctl.Protocol(); got != want {
			w.t.Fatalf("%s: %s is at protocol %d, want %d", when, n.name, got, want)
		}
	}
}

// protocol7Cluster returns three members that support only protocol 7.
func protocol7Cluster(t *testing.T) *world {
	w := newWorld(t)
	w.cluster(3)
	for _, name := range []string{"n0", "n1", "n2"} {
		w.kill(name)
	}
	for _, name := range []string{"n0", "n1", "n2"} {
		w.install(name, 7, 7)
	}
	w.settle()
	return w
}

func TestProtocolRisesWithTheLastMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := protocol7Cluster(t)
		defer w.close()
		for _, name := range []string{"n0", "n1"} {
			w.install(name, 7, 9)
			w.settle()
		}
		w.wantProtocol("with an old member", 7)
		w.kill("n2")
		w.wantProtocol("with a dead old member", 7)
		w.install("n2", 7, 8)
		w.settle()
		w.wantProtocol("with all members upgraded", 8)

		w.install("n2", 7, 7)
		w.await("the downgraded member stops", time.Minute, func() bool { return errors.Is(w.node("n2").p().err, ErrProtocol) })
		w.install("n2", 8, 9)
		w.settle()
		w.wantProtocol("after the next upgrade", 9)
	})
}

func TestProtocolWaitsForEveryMembersKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := protocol7Cluster(t)
		defer w.close()
		lackKey := func(lack bool) {
			for _, n := range w.running() {
				n.set(func(p *process) { p.lacksKey = lack })
			}
		}
		for _, name := range []string{"n0", "n1", "n2"} {
			lackKey(true)
			w.install(name, 7, 9)
			w.settle()
		}
		w.wantProtocol("without proofs of the key", 7)
		lackKey(false)
		w.wantProtocol("with them", 9)
	})
}

func TestOnlyMembersMayLackTheKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		defer w.close()
		w.cluster(3)
		joiner := w.add("n3")
		for _, lacksKey := range []bool{true, false} {
			joiner.set(func(p *process) { p.lacksKey = lacksKey })
			time.Sleep(10 * time.Second)
			if _, admitted := w.node("n0").p().ctl.View().Member("n3"); admitted == lacksKey {
				t.Errorf("lacks the key: %v, admitted: %v", lacksKey, admitted)
			}
		}
	})
}

func TestNodeOutsideTheProtocolRangeIsRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := protocol7Cluster(t)
		defer w.close()
		w.join("x")
		w.install("x", 8, 9)
		ctx, cancel := context.WithTimeout(w.ctx, 20*time.Second)
		defer cancel()
		err := w.ctl("x").WaitMember(ctx)
		if !errors.Is(err, ErrRefused) || !strings.Contains(err.Error(), "it supports protocol 8 to 9, but the cluster runs protocol 7: first upgrade") {
			t.Errorf("a node that skips a release: %v", err)
		}
	})
}

func TestFormerLeaderForgetsItsRefusals(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := protocol7Cluster(t)
		defer w.close()
		w.join("x")
		w.install("x", 8, 9)
		leader := w.leader()
		refusals := func() int {
			c := leader.p().ctl
			c.mu.Lock()
			defer c.mu.Unlock()
			return len(c.mu.refused)
		}
		w.await("the leader refuses x", 20*time.Second, func() bool { return refusals() == 1 })
		w.isolate(leader.name)
		w.await("the former leader forgets x", 20*time.Second, func() bool { return refusals() == 0 })
	})
}
