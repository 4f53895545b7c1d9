package raftlog

import (
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"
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
	for _, broken := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			r := newTestCluster(t, "a", "b", "c")
			defer r.close()
			r.bootstrap()
			lead := r.logs["a"]
			lead.cfg.broken.noProof = broken
			r.isolate("a")
			if lead.Follows() {
				t.Fatal("it knows already")
			}
			if _, err := lead.ReadIndex(t.Context()); errors.Is(err, ErrNoLeader) == broken {
				t.Errorf("without the proof: %t, answer: %v", broken, err)
			}
		})
	}
}
