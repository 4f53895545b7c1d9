package raftlog

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// counted is a transport that counts requests without entries, except heartbeats.
type counted struct {
	Transport
	empty *atomic.Int64
}

func (c counted) AppendEntries(id raft.ServerID, to raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	if len(args.Entries) == 0 && !isHeartbeat(args) {
		c.empty.Add(1)
	}
	return c.Transport.AppendEntries(id, to, args, resp)
}

// Followers apply a command right after it commits, although an idle leader sends each at most four empty
// AppendEntries requests per heartbeat timeout.
func TestAnnounceCommit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var count atomic.Int64
		r := &testCluster{t: t, logs: map[raft.ServerID]*Log{}, trans: map[raft.ServerID]*raft.InmemTransport{}, store: map[raft.ServerID]Stores{}}
		r.wrap = func(tr Transport) Transport { return counted{tr, &count} }
		for _, id := range []raft.ServerID{"a", "b", "c"} {
			r.start(id)
		}
		defer r.close()
		r.bootstrap()
		time.Sleep(5 * time.Second)
		synctest.Wait()
		count.Store(0)
		time.Sleep(10 * time.Second)
		if empty, limit := count.Load(), int64(2*4*10); empty > limit || empty < 10 {
			t.Errorf("%d empty entries in 10 idle seconds, want at most %d and not none", empty, limit)
		}
		const soon = 5 * time.Millisecond
		for i := range 5 {
			r.propose("a", register(100+i))
			time.Sleep(soon)
			synctest.Wait()
			index := r.logs["a"].View().Index
			for id, l := range r.logs {
				if got := l.View().Index; got != index {
					t.Errorf("%v after a command %s is at index %d, the leader at %d", soon, id, got, index)
				}
			}
		}
	})
}
