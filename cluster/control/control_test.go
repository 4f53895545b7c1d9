package control

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/cluster/raftlog"
	"github.com/kvcluster/kvcluster/cluster/state"
)

// inWorld runs a test in virtual time.
func inWorld(t *testing.T, run func(w *world)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		defer w.close()
		run(w)
	})
}

func TestKillLeaderAndFollowers(t *testing.T) {
	inWorld(t, func(w *world) {
		w.cluster(5)
		for i := range 10 {
			w.register("n0", 1000+i)
		}
		w.settle()
		w.kill(w.leader().name)
		dead := time.Now()
		w.await("sources of the dead leader are read by others", detect+5*time.Second, func() bool {
			l := w.leader()
			if l == nil {
				return false
			}
			v := l.p().log.View()
			for _, a := range v.AllAssignments() {
				if !w.reach(l.name, a.Node) {
					return false
				}
			}
			return true
		})
		t.Logf("sources moved after %v", time.Since(dead))
		if jobs := w.leader().p().log.View().Jobs; len(jobs) != 0 {
			t.Errorf("copies are made within the grace period: %+v", jobs)
		}
		w.settle() // outlasts the grace period, so the replicas are rebuilt elsewhere
		for _, n := range w.running() {
			if n != w.leader() {
				w.kill(n.name)
				break
			}
		}
		w.settle()
		for _, n := range w.all() {
			if !n.p().running {
				n.start()
			}
		}
		w.settle()
	})
}

// A member that restarts within the grace period keeps its partitions and resyncs them.
func TestRestartInPlace(t *testing.T) {
	inWorld(t, func(w *world) {
		w.cluster(3)
		w.register("n0", 1)
		w.settle()
		owned := func(name string) (n int) {
			for part := range w.leader().p().log.View().Owners {
				if w.leader().p().log.View().Ready(uint32(part), name) {
					n++
				}
			}
			return n
		}
		before := owned("n1")
		w.kill("n1")
		time.Sleep(5 * time.Second)
		w.node("n1").start()
		w.settle()
		if after := owned("n1"); after != before || before == 0 {
			t.Errorf("ready for %d partitions before, %d after", before, after)
		}
	})
}

// An isolated leader commits nothing. The other nodes continue, and it catches up after the partition heals.
func TestMinorityLeader(t *testing.T) {
	inWorld(t, func(w *world) {
		w.cluster(5)
		for i := range 6 {
			w.register("n0", 1000+i)
		}
		w.settle()
		old := w.leader()
		w.isolate(old.name)
		w.await("another leads", 10*time.Second, func() bool { l := w.leader(); return l != nil && l != old })
		ctx, cancel := context.WithTimeout(w.ctx, 5*time.Second)
		defer cancel()
		_, err := old.p().ctl.Propose(ctx, state.Command{Leave: new("n4")})
		if !errors.Is(err, raftlog.ErrNoLeader) && !errors.Is(err, raftlog.ErrUnknownOutcome) && !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("a command in the minority: %v", err)
		}
		if _, err := old.p().ctl.ReadIndex(ctx); err == nil {
			t.Error("a leader that is cut off answers ReadIndex")
		}
		w.settle() // the other nodes now consider it gone
		for id, a := range w.leader().p().log.View().AllAssignments() {
			if a.Node == old.name {
				t.Errorf("source %d is still read by %s", id, a.Node)
			}
		}
		w.heal(old.name)
		w.settle()
		w.await("its log catches up", 20*time.Second, func() bool { return old.p().log.View().Index >= w.leader().p().log.View().Index })
	})
}

func TestLowSpaceTransfersLeadership(t *testing.T) {
	inWorld(t, func(w *world) {
		w.cluster(3)
		old := w.leader()
		old.set(func(p *process) { p.low = true })
		w.await("another leads", 10*time.Second, func() bool { l := w.leader(); return l != nil && l != old })
		time.Sleep(30 * time.Second)
		if w.leader() == old {
			t.Error("it leads again")
		}
	})
}

func TestCongestedLeaderResignsWithoutResponses(t *testing.T) {
	inWorld(t, func(w *world) {
		w.cluster(3)
		time.Sleep(3 * time.Second)
		old := w.leader()
		old.set(func(p *process) { p.congested = true })
		w.await("another leads", 5*time.Second, func() bool { l := w.leader(); return l != nil && l != old })
	})
}

// A leader that loses its quorum leaves the next election to the others, if they are a quorum.
func TestDeposedLeaderYields(t *testing.T) {
	for name, c := range map[string]struct{ congested, needed, yields bool }{
		"under pressure":      {congested: true, yields: true},
		"without pressure":    {yields: true},
		"needed for a quorum": {congested: true, needed: true},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(w *world) {
				w.cluster(3)
				old := w.leader()
				if c.needed {
					w.kill(map[bool]string{false: "n1", true: "n2"}[old.name == "n1"])
				}
				time.Sleep(5 * time.Second)
				old.set(func(p *process) { p.noRaft = true })
				w.connect()
				w.await("it steps down", 5*time.Second, old.p().log.Follows)
				old.set(func(p *process) { p.congested = c.congested })
				time.Sleep(old.p().ctl.cfg.Tick + 2*debounceDelay)
				if got := old.p().log.Abstains(); got != c.yields {
					t.Errorf("it abstains: %t, want %t", got, c.yields)
				}
			})
		})
	}
}

// Leadership does not move from one full disk to another, and stays put when all disks are full.
func TestLowSpaceElsewhere(t *testing.T) {
	inWorld(t, func(w *world) {
		w.cluster(3)
		fillDisk := func(n *node) { n.set(func(p *process) { p.low = true }) }
		var left *node
		for _, name := range []string{"n2", "n1", "n0"} { // leave space on the node that successor would choose last
			if n := w.node(name); n != w.leader() && left == nil {
				left = n
			} else {
				fillDisk(n)
			}
		}
		w.await("who has room leads", 10*time.Second, func() bool { return w.leader() == left })
		fillDisk(left)
		for range 60 {
			time.Sleep(500 * time.Millisecond)
			if w.leader() != left {
				t.Fatal("all disks are full, and the lead goes round")
			}
		}
	})
}

// A stream whose engines connect to the ingest node stays with that node while it is dead, and blocks no move.
func TestBoundSource(t *testing.T) {
	inWorld(t, func(w *world) {
		w.cluster(4)
		w.registerAt("n0", 1, "n2", "tcp://*:5557")
		w.register("n0", 2)
		w.settle()
		w.kill("n2")
		w.settle() // after the grace period its replicas are rebuilt, although it still has a stream
		for _, s := range w.leader().p().log.View().Catalog.Sources() {
			if a := w.leader().p().log.View().Assignment(s.ID); s.Worker == "1" && a.Node != "n2" {
				t.Errorf("read by %q", a.Node)
			}
		}
		ctx, cancel := context.WithTimeout(w.ctx, time.Minute)
		defer cancel()
		if err := w.ctl("n0").Remove(ctx, "n2", false); err != nil {
			t.Fatal(err)
		}
		w.settle()
		for _, a := range w.leader().p().log.View().AllAssignments() {
			if a.Node == "n2" {
				t.Error("still read by a node that was removed")
			}
		}
	})
}

// A member that does not replicate the log is not promoted, even if the log is short, because the quorum
// would then depend on it.
func TestNoVoteBeforeCaughtUp(t *testing.T) {
	inWorld(t, func(w *world) {
		w.cluster(2)
		w.register("n0", 1000)
		late := w.add("n2")
		late.set(func(p *process) {
			p.clusterID = "c"
			p.noRaft = true
		})
		w.connect()
		time.Sleep(30 * time.Second)
		voters := func() (n int) {
			servers, err := w.leader().p().log.Servers()
			if err != nil {
				t.Fatal(err)
			}
			for _, s := range servers {
				if s.Voter {
					n++
				}
			}
			return n
		}
		if n := voters(); n != 1 {
			t.Errorf("%d voters while one of three members does not follow", n)
		}
		late.set(func(p *process) { p.noRaft = false })
		w.connect()
		w.settle()
		if n := voters(); n != 3 {
			t.Errorf("%d voters of three members", n)
		}
	})
}
