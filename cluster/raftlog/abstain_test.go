package raftlog

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvcluster/kvcluster/cluster/state"
)

// reporting is a fillableStore that reports when it is full.
type reporting struct{ *fillableStore }

func (s reporting) Full() bool { return s.full.Load() }

func testClusterWith(t *testing.T, store LogStore, ids ...raft.ServerID) *testCluster {
	r := newTestCluster(t)
	r.store["a"] = Stores{Log: store, Stable: raft.NewInmemStore(), Snapshots: raft.NewInmemSnapshotStore()}
	for _, id := range ids {
		r.start(id)
	}
	return r
}

// Server a has the longest log, so it would win every election that it stood for.
func TestUnfitServerStaysOutOfElections(t *testing.T) {
	for _, cause := range []string{"full disk", "unfit"} {
		synctest.Test(t, func(t *testing.T) {
			disk := reporting{&fillableStore{LogStore: newLogStore()}}
			r := testClusterWith(t, disk, "a", "b", "c")
			defer r.close()
			r.bootstrap()
			a, set := r.logs["a"], disk.full.Store
			if cause == "unfit" {
				set = a.SetUnfit
			}
			r.isolate("b")
			r.propose("a", register(10))
			r.isolate("c")
			set(true)
			time.Sleep(5 * time.Second)
			r.heal("b")
			r.isolate("c")
			term := a.raft.CurrentTerm()
			time.Sleep(time.Minute)
			if got := a.raft.CurrentTerm(); got != term || !a.Abstains() {
				t.Fatalf("%s: the term rose from %d to %d, abstains %t", cause, term, got, a.Abstains())
			}
			set(false)
			r.propose("a", register(11))
			if got := a.raft.CurrentTerm(); got != term+1 || r.workers("a") != 2 {
				t.Errorf("%s: after recovery the term is %d, want %d; %d workers", cause, got, term+1, r.workers("a"))
			}
		})
	}
}

// A sole voter needs no votes. If it cannot tell why appends fail, it retries rarely.
func TestSoleVoterWaitsForItsDisk(t *testing.T) {
	for _, knows := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			disk := &fillableStore{LogStore: newLogStore()}
			store, limit := LogStore(disk), uint64(60/failureHold)
			if knows {
				store, limit = reporting{disk}, 0
			}
			r := testClusterWith(t, store, "a")
			defer r.close()
			a := r.logs["a"]
			if err := a.Bootstrap(t.Context(), "a", state.Command{ID: id(1), Bootstrap: &state.BootstrapConfig{ClusterID: "c", Partitions: 4, Replicas: 1}}); err != nil {
				t.Fatal(err)
			}
			pace := func(d time.Duration) {
				for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(200 * time.Millisecond) {
					if err := a.PaceElections(); err != nil {
						t.Fatal(err)
					}
				}
			}
			term := a.raft.CurrentTerm()
			disk.full.Store(true)
			if _, err := a.Propose(t.Context(), register(10)); err == nil {
				t.Fatal("a command was committed on a full disk")
			}
			pace(time.Minute)
			if got := a.raft.CurrentTerm() - term; got > limit {
				t.Errorf("reports full %t: %d elections in a minute, want at most %d", knows, got, limit)
			}
			disk.full.Store(false)
			pace((failureHold + 1) * time.Second)
			if _, err := a.Propose(t.Context(), register(10)); err != nil {
				t.Errorf("reports full %t: after space was freed: %v", knows, err)
			}
		})
	}
}
