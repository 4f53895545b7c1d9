package raftlog

import (
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvcluster/kvcluster/cluster/internal/watch"
	"github.com/kvcluster/kvcluster/transport"
)

// beats aligns heartbeats with the nodes' other periodic work. Raft sends each at a random time, which wakes the
// leader and a follower for it alone. The zero value delays none.
type beats struct {
	every   time.Duration // the longest interval that Raft itself chooses; immutable
	urgent  atomic.Int32  // proofs that wait for heartbeats
	hurried watch.Watch

	mu   sync.Mutex
	sent map[raft.ServerID]time.Time // of the latest heartbeat; guarded by mu
}

// await delays a heartbeat, unless that would notably lengthen the longest interval.
func (b *beats) await(id raft.ServerID) {
	defer b.noteSent(id)
	hurried := b.hurried.Next()
	b.mu.Lock()
	last, known := b.sent[id]
	b.mu.Unlock()
	if !known || b.every == 0 || b.urgent.Load() > 0 {
		return
	}
	if wait := transport.UntilTogether(time.Now(), b.every); time.Since(last)+wait <= b.every+b.every/10 {
		select {
		case <-time.After(wait):
		case <-hurried:
		}
	}
}

func (b *beats) noteSent(id raft.ServerID) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.sent == nil {
		b.sent = map[raft.ServerID]time.Time{}
	}
	b.sent[id] = time.Now()
}

func (b *beats) forget(removed func(raft.ServerID) bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	maps.DeleteFunc(b.sent, func(id raft.ServerID, _ time.Time) bool { return removed(id) })
}

// hurry ends all delays until done is called.
func (b *beats) hurry() (done func()) {
	b.urgent.Add(1)
	b.hurried.Notify()
	return func() { b.urgent.Add(-1) }
}
