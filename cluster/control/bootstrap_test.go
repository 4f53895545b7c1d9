package control

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/kvcluster/kvcluster/cluster/raftlog"
)

func TestBootstrapAndJoinUpToEight(t *testing.T) {
	inWorld(t, func(w *world) {
		w.cluster(1)
		for _, name := range []string{"n1", "n2", "n3", "n4", "n5", "n6", "n7"} {
			w.join(name)
			w.settle()
			if err := w.ctl(name).WaitMember(w.ctx); err != nil {
				t.Fatal(err)
			}
		}
		for i := range 20 {
			w.register([]string{"n0", "n3", "n7"}[i%3], 1000+i) // the leader, a voter and a non-voter
		}
		w.settle()
		infos := w.ctl("n5").Members()
		roles := map[Role]int{}
		for _, m := range infos {
			roles[m.Role]++
			if m.Condition != ConditionAlive || m.Ready != m.Owned || m.Owned == 0 || m.Self != (m.Name == "n5") {
				t.Errorf("%+v", m)
			}
		}
		if len(infos) != 8 || roles[RoleLeader] != 1 || roles[RoleVoter] != 4 || roles[RoleFollower] != 3 {
			t.Errorf("%d members, roles %v", len(infos), roles)
		}
	})
}

// A cluster settles after seven nodes join at once.
func TestBurstOfJoins(t *testing.T) {
	inWorld(t, func(w *world) {
		w.bootstrap("n0")
		w.register("n0", 1)
		w.join("n1", "n2", "n3", "n4", "n5", "n6", "n7")
		w.settle()
	})
}

func TestRefusals(t *testing.T) {
	inWorld(t, func(w *world) {
		w.cluster(2)
		for _, c := range []struct {
			name  string
			setup func(n *node)
			why   string
		}{
			{"n0'", func(n *node) {}, "the name n0 belongs to another node"},
			{"x1", func(n *node) { n.set(func(p *process) { p.clusterID = "d" }) }, "belongs to cluster d"},
			{"x2", func(n *node) { n.set(func(p *process) { p.protocol = 99 }) }, "protocol 99"},
		} {
			n := w.add(c.name)
			c.setup(n)
			ctx, cancel := context.WithTimeout(w.ctx, 20*time.Second)
			err := n.p().ctl.WaitMember(ctx)
			cancel()
			if !errors.Is(err, ErrRefused) || !strings.Contains(err.Error(), c.why) {
				t.Errorf("%s: %v", c.name, err)
			}
			w.kill(c.name)
			w.forget(c.name)
		}
	})
}

func TestBootstrapPreconditions(t *testing.T) {
	inWorld(t, func(w *world) {
		w.cluster(1)
		first := w.node("n0")
		f := BootstrapConfig{First: first.member(), Partitions: parts, Replicas: 2}
		if _, err := Bootstrap(w.ctx, first.p().log, &testGossip{first}, f); !errors.Is(err, raftlog.ErrBootstrapped) {
			t.Errorf("a founded node founds again: %v", err)
		}
		n := w.add("n1")
		f.First = n.member()
		if _, err := Bootstrap(w.ctx, n.p().log, &testGossip{n}, f); !errors.Is(err, ErrMayNotBootstrap) || !strings.Contains(err.Error(), "n0") {
			t.Errorf("beside a node with data: %v", err)
		}
		f.Join = true
		w.settle() // n1 has joined
		if _, err := Bootstrap(w.ctx, n.p().log, &testGossip{n}, f); !errors.Is(err, ErrMayNotBootstrap) {
			t.Errorf("a member that was told to join founds: %v", err)
		}
		f.Join = false // the bootstrap node's flags, on a restart beside other nodes with data
		if _, err := Bootstrap(w.ctx, n.p().log, &testGossip{n}, f); !errors.Is(err, raftlog.ErrBootstrapped) {
			t.Errorf("a member founds: %v", err)
		}
	})
	inWorld(t, func(w *world) {
		n := w.add("n0")
		f := BootstrapConfig{First: n.member(), Partitions: parts, Replicas: 2, Join: true}
		if _, err := Bootstrap(w.ctx, n.p().log, &testGossip{n}, f); !errors.Is(err, ErrMayNotBootstrap) {
			t.Errorf("told to join: %v", err)
		}
		f.Join = false
		id, err := Bootstrap(w.ctx, n.p().log, &testGossip{n}, f)
		if err != nil || id == "" || n.p().log.View().Cluster.ClusterID != id {
			t.Errorf("founded %q: %v", id, err)
		}
		w.settle()
	})
}

// A crash between Raft's bootstrap and the first entry leaves a used data directory without a cluster.
// The next process completes the bootstrap.
func TestInterruptedBootstrap(t *testing.T) {
	inWorld(t, func(w *world) {
		n := w.add("n0")
		if err := n.p().log.Bootstrap(w.ctx, "n0"); err != nil { // no entries
			t.Fatal(err)
		}
		w.kill("n0")
		n.start()
		f := BootstrapConfig{First: n.member(), Partitions: parts, Replicas: 2}
		if _, err := Bootstrap(w.ctx, n.p().log, &testGossip{n}, f); err != nil {
			t.Fatal(err)
		}
		w.settle()
		w.kill("n0")
		n.start()
		f.First = n.member()
		if _, err := Bootstrap(w.ctx, n.p().log, &testGossip{n}, f); !errors.Is(err, raftlog.ErrBootstrapped) {
			t.Errorf("founded twice: %v", err)
		}
		w.settle()
	})
}

// After a restart of the whole cluster, no node loses partitions or streams because gossip had not
// discovered it yet.
func TestWholeClusterRestarts(t *testing.T) {
	inWorld(t, func(w *world) {
		w.cluster(5)
		for i := range 10 {
			w.register("n0", 1000+i)
		}
		w.settle()
		before := w.leader().p().log.View()
		for name := range w.all() {
			w.kill(name)
		}
		time.Sleep(time.Hour)
		for _, n := range w.all() {
			n.start()
			time.Sleep(700 * time.Millisecond)
		}
		w.settle()
		after := w.leader().p().log.View()
		for id, a := range after.AllAssignments() {
			if was := before.Assignment(id); was.Node != a.Node || was.AssignmentEpoch >= a.AssignmentEpoch {
				t.Errorf("source %d was read as %+v and is as %+v", id, was, a)
			}
		}
		for part, owners := range after.Owners {
			for i, o := range owners {
				if before.Owners[part][i].Name != o.Name {
					t.Errorf("partition %d moved from %v to %v", part, before.Owners[part], owners)
				}
			}
		}
	})
}

// A refusal applies to one process. The node's next process may be admitted.
func TestRefusalsArePerProcess(t *testing.T) {
	inWorld(t, func(w *world) {
		w.cluster(1)
		ctl := w.ctl("n0")
		for boot, want := range map[uint64]string{7: "it was removed", 8: ""} {
			ctl.mu.Lock()
			ctl.mu.refused = map[identity]string{{"x", 7}: "it was removed"}
			ctl.mu.Unlock()
			requester, err := msgpack.Marshal(&identity{"x", boot})
			if err != nil {
				t.Fatal(err)
			}
			if got, err := ctl.serveWhy(w.ctx, "x", requester); string(got) != want || err != nil {
				t.Errorf("process %d hears %q, %v; want %q", boot, got, err, want)
			}
		}
	})
}
