package raftlog

import (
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
	sent    sync.Map // the time of the latest heartbeat, by raft.ServerID
}

// await delays a heartbeat, unless that would notably lengthen the longest interval.
func (b *beats) await(id raft.ServerID) {
	defer func() { b.sent.Store(id, time.Now()) }()
	hurried := b.hurried.Next()
	last, known := b.sent.Load(id)
	if !known || b.every == 0 || b.urgent.Load() > 0 {
		return
	}
	if wait := transport.UntilTogether(time.Now(), b.every); time.Since(last.(time.Time))+wait <= b.every+b.every/10 {
		select {
		case <-time.After(wait):
		case <-hurried:
		}
	}
}

// hurry ends all delays until done is called.
func (b *beats) hurry() (done func()) {
	b.urgent.Add(1)
	b.hurried.Notify()
	return func() { b.urgent.Add(-1) }
}
