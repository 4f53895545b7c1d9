package raftlog

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// testCluster is a group of servers on in-memory transports, in virtual time.
type testCluster struct {
	t     *testing.T
	logs  map[raft.ServerID]*Log
	trans map[raft.ServerID]*raft.InmemTransport
	store map[raft.ServerID]Stores
	wrap  func(Transport) Transport // wraps the transport of each server that starts; nil = none
	dead  raft.ServerID             // Forward to this server blocks until the context ends
}

// memoryLog is a LogStore that is never full.
type memoryLog struct{ *raft.InmemStore }

func newLogStore() LogStore { return memoryLog{raft.NewInmemStore()} }

func (memoryLog) Full() bool { return false }

func newTestCluster(t *testing.T, ids ...raft.ServerID) *testCluster {
	r := &testCluster{t: t, logs: map[raft.ServerID]*Log{}, trans: map[raft.ServerID]*raft.InmemTransport{}, store: map[raft.ServerID]Stores{}}
	for _, id := range ids {
		r.start(id)
	}
	return r
}

func (r *testCluster) start(id raft.ServerID) {
	r.t.Helper()
	if _, ok := r.store[id]; !ok {
		r.store[id] = Stores{Log: newLogStore(), Stable: raft.NewInmemStore(), Snapshots: raft.NewInmemSnapshotStore()}
	}
	_, tr := raft.NewInmemTransport(raft.ServerAddress(id))
	r.trans[id] = tr
	r.heal(id)
	s := r.store[id]
	var through Transport = tr
	if r.wrap != nil {
		through = r.wrap(tr)
	}
	log, err := Open(Config{ServerID: string(id), SnapshotEvery: 20, KeepLogs: 10}, s, through, r)
	if err != nil {
		r.t.Fatal(err)
	}
	r.logs[id] = log
}

// Forward implements Forwarder by calling the leader directly.
func (r *testCluster) Forward(ctx context.Context, leader raft.ServerID, raw []byte) (state.Result, error) {
	if leader == r.dead {
		<-ctx.Done()
		return state.Result{}, fmt.Errorf("%w: %w", ErrUnknownOutcome, ctx.Err())
	}
	return r.logs[leader].Serve(ctx, raw)
}

func (r *testCluster) isolate(id raft.ServerID) {
	r.trans[id].DisconnectAll()
	for other, o := range r.trans {
		if other != id {
			o.Disconnect(raft.ServerAddress(id))
		}
	}
}

func (r *testCluster) heal(id raft.ServerID) {
	for other, o := range r.trans {
		if other != id {
			o.Connect(raft.ServerAddress(id), r.trans[id])
			r.trans[id].Connect(raft.ServerAddress(other), o)
		}
	}
}

func (r *testCluster) close() {
	for _, l := range r.logs {
		if err := l.Close(); err != nil {
			r.t.Error(err)
		}
	}
}

func (r *testCluster) bootstrap() {
	r.t.Helper()
	first := []state.Command{{ID: id(1), Bootstrap: &state.BootstrapConfig{ClusterID: "c", Partitions: 4, Replicas: 1}}}
	if err := r.logs["a"].Bootstrap(r.t.Context(), "a", first...); err != nil {
		r.t.Fatal(err)
	}
	for _, other := range []raft.ServerID{"b", "c"} {
		if err := r.logs["a"].AddServer(other, raft.ServerAddress(other)); err != nil {
			r.t.Fatal(err)
		}
	}
	time.Sleep(5 * time.Second) // virtual: let them catch up
	for _, other := range []raft.ServerID{"b", "c"} {
		if ok, err := r.logs["a"].Promote(other); err != nil || !ok {
			r.t.Fatalf("promote %s: %v, %v", other, ok, err)
		}
	}
	time.Sleep(time.Second) // let b and c learn that they are voters, in case a test isolates a
}

func id(n int) [16]byte { return [16]byte{byte(n), byte(n >> 8), 7} }

func register(n int) state.Command {
	return state.Command{ID: id(n), Register: &state.Registration{Registration: catalog.Registration{
		Worker: fmt.Sprint(n), Group: catalog.GroupKey{Model: "m"}, BlockSize: 16, Endpoint: fmt.Sprintf("tcp://127.0.0.1:%d", n)}}}
}

// propose retries a command until its outcome is known, as every proposer must.
func (r *testCluster) propose(at raft.ServerID, c state.Command) state.Result {
	r.t.Helper()
	ctx, cancel := context.WithTimeout(r.t.Context(), time.Minute)
	defer cancel()
	for {
		res, err := r.logs[at].Propose(ctx, c)
		if err == nil {
			return res
		}
		if ctx.Err() != nil || !errors.Is(err, ErrNoLeader) && !errors.Is(err, ErrUnknownOutcome) {
			r.t.Fatal(err)
		}
		time.Sleep(100 * time.Millisecond)
	}
}

func (r *testCluster) workers(at raft.ServerID) int { return len(r.logs[at].View().Catalog.Workers()) }

func TestProposeAnywhereReadYourWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t, "a", "b", "c")
		defer r.close()
		r.bootstrap()
		for i, at := range []raft.ServerID{"a", "b", "c"} {
			if err := r.propose(at, register(10+i)).Err(); err != nil {
				t.Fatal(err)
			}
			if got := r.workers(at); got != i+1 {
				t.Errorf("%s sees %d workers after its own command, want %d", at, got, i+1)
			}
		}
		if err := r.propose("b", register(11)).Err(); err != nil {
			t.Errorf("the same command again: %v", err)
		}
		dup := register(11)
		dup.ID = id(99)
		if err := r.propose("b", dup).Err(); !errors.Is(err, catalog.ErrConflict) {
			t.Errorf("another command for the same rank: %v", err)
		}
	})
}

// An isolated leader serves no ReadIndex. The other servers keep committing, and it catches up after the
// network partition heals.
func TestIsolatedLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t, "a", "b", "c")
		defer r.close()
		r.bootstrap()
		if _, err := r.logs["a"].ReadIndex(t.Context()); err != nil {
			t.Fatalf("ReadIndex on the leader: %v", err)
		}
		if _, err := r.logs["b"].ReadIndex(t.Context()); !errors.Is(err, ErrNoLeader) {
			t.Errorf("ReadIndex on a follower: %v", err)
		}
		r.isolate("a")
		time.Sleep(10 * time.Second)
		if _, err := r.logs["a"].ReadIndex(t.Context()); !errors.Is(err, ErrNoLeader) {
			t.Errorf("ReadIndex on a leader that is cut off: %v", err)
		}
		if err := r.propose("b", register(20)).Err(); err != nil {
			t.Fatal(err)
		}
		r.heal("a")
		time.Sleep(10 * time.Second)
		if got := r.workers("a"); got != 1 {
			t.Errorf("after healing a sees %d workers", got)
		}
	})
}

// A restarted server recovers its state from its stores, including a snapshot. It then refuses to bootstrap.
func TestRestartFromSnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t, "a", "b", "c")
		defer r.close()
		r.bootstrap()
		for i := range 60 { // beyond the snapshot threshold
			r.propose("a", register(100+i))
		}
		time.Sleep(5 * time.Minute) // Raft checks the snapshot threshold every two to four minutes
		if err := r.logs["b"].Close(); err != nil {
			t.Fatal(err)
		}
		snaps, err := r.store["b"].Snapshots.List()
		if err != nil || len(snaps) == 0 {
			t.Fatalf("no snapshot was made: %v", err)
		}
		r.start("b")
		time.Sleep(10 * time.Second)
		if got := r.workers("b"); got != 60 {
			t.Errorf("after a restart b sees %d workers, want 60", got)
		}
		if err := r.logs["b"].Bootstrap(t.Context(), "b"); !errors.Is(err, ErrBootstrapped) {
			t.Errorf("founding on used stores: %v", err)
		}
	})
}

func TestVotersAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t, "a", "b", "c", "d", "e", "f", "g")
		defer r.close()
		r.bootstrap()
		for _, other := range []raft.ServerID{"d", "e", "f", "g"} {
			if err := r.logs["a"].AddServer(other, raft.ServerAddress(other)); err != nil {
				t.Fatal(err)
			}
			time.Sleep(2 * time.Second)
			if _, err := r.logs["a"].Promote(other); err != nil {
				t.Fatal(err)
			}
		}
		servers, err := r.logs["a"].Servers()
		if err != nil {
			t.Fatal(err)
		}
		voters := slices.DeleteFunc(servers, func(s Server) bool { return !s.Voter })
		if len(voters) != MaxVoters {
			t.Errorf("%d voters", len(voters))
		}
		if err := r.propose("g", register(30)).Err(); err != nil {
			t.Errorf("a non-voter cannot propose: %v", err)
		}
	})
}

// A process that dies between the two writes of Raft's bootstrap leaves a term and no configuration.
func TestInterruptedBootstrapIsCompleted(t *testing.T) {
	for term, want := range map[uint64]error{1: nil, 2: ErrBootstrapped} { // 2 is a leader's
		synctest.Test(t, func(t *testing.T) {
			r, stable := newTestCluster(t), raft.NewInmemStore()
			defer r.close()
			if err := stable.SetUint64([]byte("CurrentTerm"), term); err != nil {
				t.Fatal(err)
			}
			r.store["a"] = Stores{Log: newLogStore(), Stable: stable, Snapshots: raft.NewInmemSnapshotStore()}
			r.start("a")
			err := r.logs["a"].Bootstrap(t.Context(), "a", state.Command{ID: id(1), Bootstrap: &state.BootstrapConfig{ClusterID: "c", Partitions: 4, Replicas: 1}})
			if bootstrapped := r.logs["a"].View().Cluster.ClusterID == "c"; !errors.Is(err, want) || bootstrapped != (want == nil) {
				t.Errorf("term %d: error %v, founded %t; want error %v", term, err, bootstrapped, want)
			}
		})
	}
}
