package control

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvcluster/kvcluster/cluster/raftlog"
	"github.com/kvcluster/kvcluster/cluster/state"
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
		if got := n.p().ctl.View().Protocol; got != want {
			w.t.Fatalf("%s: %s is at protocol %d, want %d", when, n.name, got, want)
		}
	}
}

// backdate stops all nodes, and rewrites their logs as if an old release had bootstrapped the cluster.
func (w *world) backdate(protocol int) {
	for name, n := range w.all() {
		w.kill(name)
		last, err := n.stores.Log.LastIndex()
		for i := uint64(1); i <= last && err == nil; i++ {
			var entry raft.Log
			err = n.stores.Log.GetLog(i, &entry)
			if c, _ := state.DecodeCommand(entry.Data); entry.Type == raft.LogCommand && c.Bootstrap != nil {
				c.Protocol = protocol
				entry.Data, _ = c.Encode()
				err = n.stores.Log.StoreLog(&entry)
			}
		}
		stored, storedErr := raftlog.Stored(n.stores)
		if err := errors.Join(err, storedErr); err != nil || stored.Supports(state.LowestProtocol) {
			w.t.Fatalf("the log of %s is not backdated: %v", name, err)
		}
	}
}

func TestOldLogIsRaisedBeforeAnyAdmission(t *testing.T) {
	for _, old := range []int{state.Protocol7, state.LowestProtocol - 1} {
		inWorld(t, func(w *world) {
			w.cluster(3)
			w.backdate(old)
			upgrade := func(name string) {
				w.install(name, state.LowestProtocol, state.LatestProtocol)
				p := w.node(name).p()
				p.log.Subscribe(func(v *state.View) {
					if m, _ := v.Member(name); m.Boot == p.boot && !v.Supports(state.LowestProtocol) {
						t.Errorf("%s is admitted at protocol %d", name, v.Protocol)
					}
				})
			}
			upgrade("n0")
			upgrade("n1")
			for _, name := range []string{"n0", "n1"} {
				ctx, cancel := context.WithTimeout(w.ctx, 20*time.Second)
				defer cancel()
				if err := w.ctl(name).WaitMember(ctx); err != nil {
					t.Fatalf("%s, from protocol %d: %v", name, old, err)
				}
			}
			w.wantProtocol("with a dead member", state.LowestProtocol)
			upgrade("n2")
			w.settle()
			w.wantProtocol("with all members", state.LatestProtocol)
		})
	}
}

func TestProtocolRisesWithTheLastMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		defer w.close()
		w.cluster(3)
		for _, name := range []string{"n0", "n1"} {
			w.install(name, 15, 17)
			w.settle()
		}
		w.wantProtocol("with an old member", 15)
		w.kill("n2")
		w.wantProtocol("with a dead old member", 15)
		w.install("n2", 15, 16)
		w.settle()
		w.wantProtocol("with all members upgraded", 16)

		w.install("n2", 15, 15)
		w.await("the downgraded member stops", time.Minute, func() bool { return errors.Is(w.node("n2").p().err, ErrProtocol) })
		w.install("n2", 16, 17)
		w.settle()
		w.wantProtocol("after the next upgrade", 17)
	})
}

func TestNodeOutsideTheProtocolRangeIsRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		defer w.close()
		w.cluster(3)
		w.join("x")
		w.install("x", 16, 17)
		ctx, cancel := context.WithTimeout(w.ctx, 20*time.Second)
		defer cancel()
		err := w.ctl("x").WaitMember(ctx)
		if !errors.Is(err, ErrRefused) || !strings.Contains(err.Error(), "it supports protocol 16 to 17, but the cluster runs protocol 15: first upgrade") {
			t.Errorf("a node that skips a release: %v", err)
		}
	})
}

func TestFormerLeaderForgetsItsRefusals(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		defer w.close()
		w.cluster(3)
		w.join("x")
		w.install("x", 16, 17)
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
