package raftlog

import (
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// A proof is shared by the calls that arrive before it starts, and by no later one. The index is therefore
// never older than the call.
func TestProofsAreShared(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t, "a", "b", "c")
		defer r.close()
		r.bootstrap()
		lead := r.logs["a"]
		first := lead.nextProof()
		time.Sleep(proofBatchDelay / 2)
		if lead.nextProof() != first {
			t.Error("two proofs for two questions at about the same time")
		}
		time.Sleep(proofBatchDelay / 2)
		synctest.Wait()
		if lead.nextProof() == first {
			t.Error("a question is answered by a proof that had begun before it")
		}
		var wg sync.WaitGroup
		for i := range 32 {
			wg.Go(func() {
				time.Sleep(time.Duration(i) * proofBatchDelay / 8)
				committed := r.propose("a", register(100+i)).Index
				index, err := lead.ReadIndex(t.Context())
				if err != nil || index < committed {
					t.Errorf("index %d, %v, although %d was committed before", index, err, committed)
				}
			})
		}
		wg.Wait()
		if _, err := r.logs["b"].ReadIndex(t.Context()); !errors.Is(err, ErrNoLeader) {
			t.Errorf("a follower answers: %v", err)
		}
	})
}

// A newly isolated leader has not stepped down yet, but ReadIndex still fails because it needs a quorum.
func TestProofAsksTheVoters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t, "a", "b", "c")
		defer r.close()
		r.bootstrap()
		lead := r.logs["a"]
		r.isolate("a")
		if lead.Follows() {
			t.Fatal("it knows already")
		}
		if _, err := lead.ReadIndex(t.Context()); !errors.Is(err, ErrNoLeader) {
			t.Errorf("a read index without a quorum: %v", err)
		}
	})
}

// slowResponses delivers requests at once and their responses late, as a full card does.
type slowResponses struct {
	Transport
	delay *atomic.Int64
}

func (s slowResponses) AppendEntries(id raft.ServerID, at raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	err := s.Transport.AppendEntries(id, at, req, resp)
	time.Sleep(time.Duration(s.delay.Load()))
	return err
}

func TestProofIgnoresResponsesFromBeforeTheCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var delay atomic.Int64
		r := newTestCluster(t)
		defer r.close()
		r.wrap = func(tr Transport) Transport { return slowResponses{tr, &delay} }
		r.start("a")
		r.wrap = nil
		r.start("b")
		r.start("c")
		r.bootstrap()
		lead := r.logs["a"]
		delay.Store(int64(250 * time.Millisecond))
		if _, err := lead.ReadIndex(t.Context()); err != nil {
			t.Errorf("a slow leader has no proof: %v", err)
		}
		lead.raft.VerifyLeader()
		time.Sleep(100 * time.Millisecond) // responses are in flight
		r.isolate("a")
		if _, err := lead.ReadIndex(t.Context()); !errors.Is(err, ErrNoLeader) {
			t.Errorf("an isolated leader responds: %v", err)
		}
	})
}

func TestProofIgnoresNonVoters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t, "a", "b", "c", "d")
		defer r.close()
		r.bootstrap()
		lead := r.logs["a"]
		if err := lead.AddServer("d", "d"); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		r.trans["a"].Disconnect("b")
		r.trans["a"].Disconnect("c")
		if _, err := lead.ReadIndex(t.Context()); !errors.Is(err, ErrNoLeader) {
			t.Errorf("a leader that reaches only a non-voter responds: %v", err)
		}
	})
}
