package raftlog

import (
	"maps"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft"

	"github.com/kvcluster/kvcluster/cluster/internal/watch"
)

// acks records which servers have accepted this leader's term, and in response to which request. It is safe for
// concurrent use.
//
// Raft's VerifyLeader is no proof on its own. In v1.8.0 it counts non-voters, and responses to requests that were
// sent before the call. Behind a slow network, such a response can be older than the next leader's first commit.
type acks struct {
	sent    atomic.Uint64 // number of the latest AppendEntries request
	changed watch.Watch
	mu      struct {
		sync.Mutex
		latest map[raft.ServerID]ack
	}
}

// ack says that a server was in a term when it received a request.
type ack struct{ term, request uint64 }

func (a *acks) record(id raft.ServerID, got ack) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.mu.latest == nil {
		a.mu.latest = map[raft.ServerID]ack{}
	}
	if old := a.mu.latest[id]; got.term > old.term || got.term == old.term && got.request > old.request {
		a.mu.latest[id] = got
		a.changed.Notify()
	}
}

func (a *acks) forget(removed func(raft.ServerID) bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	maps.DeleteFunc(a.mu.latest, func(id raft.ServerID, _ ack) bool { return removed(id) })
}

// quorumAfter reports whether a quorum of voters has accepted term in response to a later request than the given one.
func (a *acks) quorumAfter(request, term uint64, servers []Server, self raft.ServerID) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	voters, accepted := 0, 0
	for _, s := range servers {
		if !s.Voter {
			continue
		}
		voters++
		if got := a.mu.latest[s.ID]; s.ID == self || got.term == term && got.request > request {
			accepted++
		}
	}
	return 2*accepted > voters
}
