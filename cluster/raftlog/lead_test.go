package raftlog

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvcluster/kvcluster/cluster/state"
)

// Lead does not forward a command from a follower, and proposes nothing once its context has expired.
func TestLeadIsNotForwarded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t, "a", "b", "c")
		defer r.close()
		r.bootstrap()
		if _, err := r.logs["b"].Lead(t.Context(), register(40)); !errors.Is(err, ErrNoLeader) {
			t.Errorf("on a follower: %v", err)
		}
		past, cancel := context.WithDeadline(t.Context(), time.Now().Add(-time.Second))
		defer cancel()
		if _, err := r.logs["a"].Lead(past, register(41)); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("after its deadline: %v", err)
		}
		if n := r.workers("a"); n != 0 {
			t.Errorf("%d workers", n)
		}
		if res, err := r.logs["a"].Lead(t.Context(), register(42)); err != nil || res.Err() != nil || r.workers("a") != 1 {
			t.Errorf("on the leader: %+v, %v", res, err)
		}
	})
}

// A command that was forwarded to a dead leader fails as soon as a new leader is elected, and a retry succeeds.
func TestCommandsOutliveTheirLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t, "a", "b", "c")
		defer r.close()
		r.bootstrap()
		r.dead = "a"
		r.isolate("a")
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		var callers sync.WaitGroup
		for i, at := range []raft.ServerID{"b", "c"} {
			callers.Go(func() {
				_, err := r.logs[at].Propose(ctx, register(60+i))
				if leader, led := r.logs[at].Leader(); !errors.Is(err, ErrUnknownOutcome) || !led || leader == "a" {
					t.Errorf("%s: %v, the leader is %q", at, err, leader)
				}
				again := time.Now()
				if r.propose(at, register(60+i)); time.Since(again) > 200*time.Millisecond {
					t.Errorf("%s: the new leader took %v", at, time.Since(again))
				}
			})
		}
		callers.Wait()
		time.Sleep(time.Second) // let the followers learn the commit index
		if n := r.workers("b"); n != 2 {
			t.Errorf("%d workers", n)
		}
	})
}

// Concurrent ReadIndex calls all fail on a new leader that is isolated before its first barrier. They must
// wait on a channel, because a mutex would keep synctest's clock from advancing.
func TestConcurrentReadsOnIsolatedNewLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t, "a", "b", "c")
		defer r.close()
		r.bootstrap()
		servers, err := r.logs["a"].Servers()
		if err != nil {
			t.Fatal(err)
		}
		b := servers[slices.IndexFunc(servers, func(s Server) bool { return s.ID == "b" })]
		if err := r.logs["a"].TransferLeadership(b); err != nil {
			t.Fatal(err)
		}
		for r.logs["b"].raft.State() != raft.Leader {
			time.Sleep(time.Millisecond)
		}
		r.isolate("b")
		var wg sync.WaitGroup
		for range 20 {
			wg.Go(func() {
				if _, err := r.logs["b"].ReadIndex(t.Context()); !errors.Is(err, ErrNoLeader) {
					t.Errorf("a leader that is cut off: %v", err)
				}
			})
		}
		wg.Wait()
	})
}

// silent is a transport that delays entries for one server by 10 s, like a connection to a dead host.
type silent struct {
	Transport
	to raft.ServerAddress
}

func (silent) AppendEntriesPipeline(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {
	return nil, raft.ErrPipelineReplicationNotSupported
}

func (s silent) AppendEntries(id raft.ServerID, to raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	if to == s.to && len(req.Entries) > 0 {
		time.Sleep(10 * time.Second)
	}
	return s.Transport.AppendEntries(id, to, req, resp)
}

// Failed leadership transfers to an unresponsive server have no lasting effect. After losing and regaining
// leadership, the server accepts entries again.
func TestFailedTransferLeavesLeaderUsable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t, "a", "b", "c")
		defer r.close()
		r.bootstrap()
		if err := r.logs["a"].Close(); err != nil {
			t.Fatal(err)
		}
		r.wrap = func(tr Transport) Transport { return silent{tr, "b"} }
		r.start("a")
		for i := range 10 { // Raft's own transfer misses the loss of leadership in about half of the rounds
			r.lead(t, "a")
			r.propose("a", register(50+i))
			r.isolate("b")
			for range 2 {
				if err := r.logs["a"].TransferLeadership(Server{ID: "b", Address: "b"}); err == nil {
					t.Error("given to a server that is cut off")
				}
				time.Sleep(time.Second)
			}
			r.isolate("a")
			time.Sleep(20 * time.Second)
			r.heal("a")
			r.heal("b")
		}
	})
}

// lead makes a server the leader.
func (r *testCluster) lead(t *testing.T, id raft.ServerID) {
	for limit := time.Now().Add(5 * time.Minute); !r.logs[id].Leads(t.Context()); time.Sleep(time.Second) {
		if time.Now().After(limit) {
			t.Fatalf("%s does not get to lead; raft calls it %v", id, r.logs[id].raft.State())
		}
		for _, l := range r.logs {
			if l != r.logs[id] && l.Leads(t.Context()) {
				if err := l.TransferLeadership(Server{ID: id, Address: raft.ServerAddress(id)}); err != nil {
					t.Fatal(err)
				}
			}
		}
	}
}

func TestDemoteAndRemove(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t, "a", "b", "c")
		defer r.close()
		r.bootstrap()
		if err := r.logs["a"].Demote("c"); err != nil {
			t.Fatal(err)
		}
		servers, err := r.logs["a"].Servers()
		if err != nil || len(servers) != 3 || servers[slices.IndexFunc(servers, func(s Server) bool { return s.ID == "c" })].Voter {
			t.Errorf("servers %+v, %v", servers, err)
		}
		if err := r.logs["a"].RemoveServer("c"); err != nil {
			t.Fatal(err)
		}
		if servers, err = r.logs["a"].Servers(); err != nil || len(servers) != 2 {
			t.Errorf("servers %+v, %v", servers, err)
		}
	})
}

// commandsIn counts only commands. Other entries never reach the state, and compacted ones are in a snapshot.
func TestCommandsIn(t *testing.T) {
	store := raft.NewInmemStore()
	for i, kind := range map[uint64]raft.LogType{7: raft.LogCommand, 8: raft.LogNoop, 9: raft.LogConfiguration, 10: raft.LogBarrier} {
		if err := store.StoreLog(&raft.Log{Index: i, Type: kind}); err != nil {
			t.Fatal(err)
		}
	}
	l := &Log{entries: store}
	for _, c := range []struct {
		from, to uint64
		want     bool
	}{{7, 10, true}, {7, 7, true}, {8, 10, false}, {9, 9, false}, {11, 10, false}, {1, 6, false}} {
		if got := l.commandsIn(c.from, c.to); got != c.want {
			t.Errorf("%d to %d: %v", c.from, c.to, got)
		}
	}
	l.entries = brokenStore{store}
	if !l.commandsIn(8, 10) {
		t.Error("entries that cannot be read may be commands")
	}
}

type brokenStore struct{ raft.LogStore }

func (brokenStore) GetLog(uint64, *raft.Log) error { return errors.New("disk") }

// An undecodable entry is skipped, and the state's index advances past it.
func TestUnreadableEntry(t *testing.T) {
	f := newFSM(slog.New(slog.DiscardHandler))
	r, ok := f.Apply(&raft.Log{Index: 5, Data: []byte{0xc1}}).(state.Result)
	if !ok || r.Code == state.OK || r.Index != 5 || !strings.Contains(r.Text, "decode") || f.view().Index != 5 {
		t.Errorf("result %+v, view at %d", r, f.view().Index)
	}
}

// A command's future does not resolve while the state machine is blocked. Serve still returns when its context
// ends, with ErrUnknownOutcome.
func TestServeReturnsWhenContextEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t, "a", "b", "c")
		defer r.close()
		r.bootstrap()
		stuck, first := make(chan struct{}), true
		r.logs["a"].Subscribe(func(*state.View) {
			if !first {
				<-stuck
			}
			first = false
		})
		defer func() {
			close(stuck)
			time.Sleep(time.Second) // shutdown would abandon the futures that still wait for the state machine
		}()
		for i := range 2 { // the blocked command, and one queued behind it
			raw, err := register(50 + i).Encode()
			if err != nil {
				t.Fatal(err)
			}
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			start := time.Now()
			if _, err := r.logs["a"].Serve(ctx, raw); !errors.Is(err, ErrUnknownOutcome) || !errors.Is(err, context.DeadlineExceeded) || time.Since(start) != time.Second {
				t.Errorf("command %d: %v after %v", i, err, time.Since(start))
			}
		}
	})
}

type slowStore struct {
	LogStore
	delay time.Duration
}

func (s slowStore) StoreLogs(logs []*raft.Log) error {
	time.Sleep(s.delay)
	return s.LogStore.StoreLogs(logs)
}

// Callers compare a successor's log with LastIndex after Hold, so the log must not grow afterwards.
func TestHoldWaitsForEntriesInFlight(t *testing.T) {
	const write = 20 * time.Millisecond
	for name, after := range map[string]time.Duration{"command": write / 2, "barrier": write + write/2} {
		synctest.Test(t, func(t *testing.T) {
			r := testClusterWith(t, slowStore{newLogStore(), write}, "a")
			defer r.close()
			a := r.logs["a"]
			if err := a.Bootstrap(t.Context(), "a", state.Command{ID: id(1), Bootstrap: &state.BootstrapConfig{ClusterID: "c", Partitions: 4, Replicas: 1}}); err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Second)
			go a.Propose(t.Context(), register(1))
			time.Sleep(after)
			defer a.Hold()()
			last := a.LastIndex()
			if time.Sleep(time.Second); a.LastIndex() != last {
				t.Errorf("%s: the log grew from %d to %d during the hold", name, last, a.LastIndex())
			}
		})
	}
}

// withoutVotes passes pre-votes, and loses the vote requests that follow. It signals each of those.
type withoutVotes struct {
	*raft.InmemTransport
	stands chan<- raft.ServerID
}

func (t withoutVotes) RequestVote(_ raft.ServerID, _ raft.ServerAddress, args *raft.RequestVoteRequest, _ *raft.RequestVoteResponse) error {
	select {
	case t.stands <- raft.ServerID(args.ID):
	default:
	}
	return errors.New("the request is lost")
}

// A candidate may be about to win, and the election that it asks for would depose it.
func TestCandidateAsksForNoOtherElection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		stands := make(chan raft.ServerID)
		r := newTestCluster(t)
		r.wrap = func(tr Transport) Transport { return withoutVotes{tr.(*raft.InmemTransport), stands} }
		for _, id := range []raft.ServerID{"a", "b", "c"} {
			r.start(id)
		}
		defer r.close()
		r.bootstrap()
		r.isolate("a")
		var candidate raft.ServerID
		select {
		case candidate = <-stands:
		case <-time.After(time.Minute):
			t.Fatal("no server stands for election")
		}
		other := map[raft.ServerID]raft.ServerID{"b": "c", "c": "b"}[candidate]
		elect := func() error {
			return r.logs[candidate].Elect(t.Context(), Server{ID: other, Address: raft.ServerAddress(other)})
		}
		if err := elect(); !errors.Is(err, ErrLed) {
			t.Errorf("while its votes are outstanding: %v", err)
		}
		time.Sleep(500 * time.Millisecond)
		if err := elect(); err != nil {
			t.Errorf("after its election has failed: %v", err)
		}
	})
}

// A new leader's first entries do not fit the log of a follower that lags, and its first heartbeat comes later.
func TestFollowerOfANewLeaderAsksForNoElection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t, "a", "b", "c")
		defer r.close()
		r.bootstrap()
		r.isolate("b")
		time.Sleep(5 * time.Second)

		_, newLeader := raft.NewInmemTransport("c")
		newLeader.Connect("b", r.trans["b"])
		request := raft.AppendEntriesRequest{
			RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte("c"), Addr: []byte("c")},
			Term:      100, PrevLogEntry: 1000, PrevLogTerm: 99,
		}
		var response raft.AppendEntriesResponse
		if err := newLeader.AppendEntries("b", "b", &request, &response); err != nil || response.Success {
			t.Fatalf("accepted: %t, error: %v", response.Success, err)
		}
		r.trans["b"].Connect("a", r.trans["a"])
		elect := func() error { return r.logs["b"].Elect(t.Context(), Server{ID: "a", Address: "a"}) }
		if err := elect(); !errors.Is(err, ErrLed) {
			t.Errorf("before the first heartbeat: %v", err)
		}
		r.trans["b"].Disconnect("a")
		time.Sleep(500 * time.Millisecond)
		if err := elect(); errors.Is(err, ErrLed) {
			t.Errorf("after a missed heartbeat: %v", err)
		}
	})
}
