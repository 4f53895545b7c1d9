package control

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

func TestEmptyNodeReplacesItsDeadSelf(t *testing.T) {
	for _, hasData := range []bool{false, true} {
		inWorld(t, func(w *world) {
			w.cluster(3)
			old, _ := w.ctl("n0").View().Member("n2")
			w.kill("n2")
			time.Sleep(2 * detect)
			n := w.add("n2'")
			if hasData {
				n.set(func(p *process) { p.clusterID = w.ctl("n0").View().Cluster.ClusterID })
			}
			ctx, cancel := context.WithTimeout(w.ctx, 10*time.Second)
			defer cancel()
			refused := errors.Is(n.p().ctl.WaitMember(ctx), ErrRefused) // only gossip names it n2, so the wait times out unless it is refused
			now, _ := w.ctl("n0").View().Member("n2")
			if refused != hasData || (now == old) != hasData || (now.ServerID == n.serverID) == hasData {
				t.Errorf("with data %t: refused %t, the member is %+v", hasData, refused, now)
			}
		})
	}
}

func TestDeadMemberDoesNotExhaustSlots(t *testing.T) {
	inWorld(t, func(w *world) {
		w.cluster(3)
		w.register("n0", 1)
		w.kill("n2")
		time.Sleep(2 * testGrace)
		// The leader's duty sees a view with a backlog that would take minutes to build.
		leader := w.leader().p()
		leader.stop()
		<-leader.done
		c := leader.ctl
		for _, backlog := range []int{maxPurgeBacklog - 1, maxPurgeBacklog} {
			v := *c.View()
			v.ToPurge = map[string][]catalog.Retired{"n2": make([]catalog.Retired, backlog)}
			c.view.Store(&v)
			if err := c.evict(w.ctx, c.peers(), healthOf(c.mu.rights)); err != nil {
				t.Fatal(err)
			}
			if _, member := c.View().Member("n2"); member != (backlog < maxPurgeBacklog) {
				t.Errorf("backlog of %d slots: member %t", backlog, member)
			}
		}
	})
}

func TestReplicaCountChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		defer w.close()
		w.cluster(3)
		w.register("n0", 4)
		for _, n := range []int{3, 1, 2} {
			if err := w.ctl("n1").SetReplicas(w.ctx, n); err != nil {
				t.Fatal(err)
			}
			w.await("the new replica count", time.Minute, func() bool {
				v := w.ctl("n0").View()
				return !slices.ContainsFunc(v.Owners, func(o []state.Owner) bool { return len(o) != n })
			})
		}
		if err := w.ctl("n1").SetReplicas(w.ctx, 0); !errors.Is(err, state.ErrRefused) {
			t.Errorf("no replicas: %v", err)
		}
	})
}
