package control

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/cluster/state"
)

// afterGrace is long enough for a death to be detected, its grace period to pass, and the votes to move.
const afterGrace = detect + testGrace + 8*time.Second

// shutDown ends processes at the same time, as SIGTERM does. before runs on each while it still serves.
func (w *world) shutDown(before func(*Control, context.Context) error, names ...string) {
	var all sync.WaitGroup
	for _, name := range names {
		all.Go(func() {
			ctx, cancel := context.WithTimeout(w.ctx, time.Minute)
			defer cancel()
			if err := before(w.ctl(name), ctx); err != nil && !errors.Is(err, ErrNoSuccessor) {
				w.t.Errorf("%s shuts down: %v", name, err)
			}
			ctx, cancel = context.WithTimeout(w.ctx, 2*time.Second)
			defer cancel()
			w.ctl(name).HandOver(ctx)
			w.kill(name)
		})
	}
	all.Wait()
}

func drain(c *Control, ctx context.Context) error { return c.Drain(ctx, time.Now().Add(time.Second)) }

// leave also waits for Run, as the process does.
func (w *world) leave(c *Control, ctx context.Context) error {
	err := c.LeaveAtShutdown(ctx)
	if err == nil {
		<-w.node(c.cfg.Self.Name).p().done
	}
	return err
}

// currentCluster is like cluster, with the latest protocol.
func (w *world) currentCluster(n int) {
	w.protocol = state.LatestProtocol
	w.cluster(n)
}

func (w *world) awaitLeader(when string) {
	w.t.Helper()
	w.await("a leader "+when, 20*time.Second, func() bool { return w.leader() != nil })
}

func TestReplacedNodesLoseTheirVotes(t *testing.T) {
	for _, successorFirst := range []bool{true, false} {
		inWorld(t, func(w *world) {
			w.cluster(3)
			for i := range 3 {
				if successorFirst {
					w.join(fmt.Sprint("m", i))
					time.Sleep(afterGrace)
				}
				w.kill(fmt.Sprint("n", i))
				if !successorFirst {
					w.join(fmt.Sprint("m", i))
				}
				time.Sleep(afterGrace)
				w.awaitLeader(fmt.Sprint("after replacement ", i))
			}
			w.kill(w.leader().name)
			w.awaitLeader("after one more failure")
		})
	}
}

// Whichever members stop together, the others have a quorum and every partition at once.
func TestMembersStopTogether(t *testing.T) {
	for _, stopping := range []string{"n3 n4", "n0 n1", "n0 n1 n2 n3", "n3 n4 n5 n6"} {
		inWorld(t, func(w *world) {
			names := strings.Fields(stopping)
			w.currentCluster(3 + len(names))
			w.register("n0", 1)
			w.settle()
			w.shutDown(drain, names...)
			w.awaitLeader("without " + stopping)
			v := w.leader().p().log.View()
			for p := range v.Owners {
				if v.ReadyReplicas(uint32(p), func(name string) bool { return !slices.Contains(names, name) }) == 0 {
					t.Errorf("without %s, partition %d is lost: %v", stopping, p, v.Owners[p])
				}
			}
		})
	}
}

func TestMembersLeaveAtShutdown(t *testing.T) {
	inWorld(t, func(w *world) {
		w.cluster(7)
		w.shutDown(w.leave, "n0", "n1", "n2", "n3")
		w.settle()
		if members := w.leader().p().log.View().Members; len(members) != 3 {
			t.Errorf("members: %v", members)
		}
		w.shutDown(w.leave, "n4", "n5", "n6") // none may wait for the others
	})
}

func TestMemberThatStaysAwayIsRemoved(t *testing.T) {
	inWorld(t, func(w *world) {
		w.removeAfter = 3 * testGrace
		w.cluster(5)
		w.registerAt("n0", 1, "n3", "tcp://*:1")
		isMember := func(name string) bool { _, ok := w.ctl("n0").View().Member(name); return ok }
		w.kill("n3")
		w.kill("n4")
		time.Sleep(w.removeAfter - time.Second)
		if !isMember("n4") {
			t.Error("n4 was removed early")
		}
		w.await("n4 is removed", 10*time.Second, func() bool { return !isMember("n4") })
		w.node("n4").start()
		w.settle()
		if !isMember("n3") || !isMember("n4") {
			t.Errorf("n3, to which an engine pushes, is a member: %t; n4, which returned: %t", isMember("n3"), isMember("n4"))
		}
	})
}

func TestLastReplicaIsNotRemoved(t *testing.T) {
	inWorld(t, func(w *world) {
		w.cluster(3)
		w.join("n3")
		w.settle()
		c := w.ctl("n0")
		v := *c.View()
		if c.isIrreplaceable(&v, "n3") {
			t.Error("n3 is irreplaceable with two replicas of everything")
		}
		w.kill("n1")
		w.kill("n2")
		w.kill("n3")
		time.Sleep(2 * detect)
		if !c.isIrreplaceable(&v, "n3") {
			t.Error("n3 is replaceable, though it shares partitions only with dead members")
		}
	})
}

// Nodes join, stop, die and return, each after the previous one's grace period, and no operator removes any.
func TestRandomTurnover(t *testing.T) {
	first, _ := strconv.ParseUint(os.Getenv("KVCLUSTER_SEED"), 10, 64)
	seeds := uint64(testtier.Long.Size(2, 6))
	for seed := first; seed < first+seeds; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) { inWorld(t, func(w *world) { turnOver(w, seed) }) })
	}
}

func turnOver(w *world, seed uint64) {
	s := &schedule{world: w, rng: rand.New(rand.NewPCG(seed, 2))}
	w.removeAfter = time.Duration(seed%2) * 3 * afterGrace
	w.currentCluster(3 + s.rng.IntN(3))
	for step := range 14 {
		running := s.running()
		down := s.down()
		slices.SortFunc(down, func(a, b *node) int { return strings.Compare(a.name, b.name) })
		switch n, action := s.one(running), s.rng.IntN(6); {
		case len(running) >= 3 && action < 2:
			s.note("kill %s", n.name)
			w.kill(n.name)
		case len(running) >= 3 && action == 2:
			s.note("stop %s", n.name)
			w.shutDown(drain, n.name)
		case len(down) > 0 && action%2 == 1:
			n = s.one(down)
			s.note("start %s", n.name)
			n.start()
		default:
			name := fmt.Sprint("m", step)
			s.note("join %s", name)
			w.join(name)
		}
		time.Sleep(afterGrace)
		if w.leader() == nil {
			w.describe()
			w.t.Fatalf("no leader after %q", s.events)
		}
	}
}
