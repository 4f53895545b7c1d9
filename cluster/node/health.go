package node

import (
	"cmp"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/server"
)

// damageShownFor is how long after the start the status names a discarded snapshot.
const damageShownFor = 10 * time.Minute

// blockingCounters are the parts of the status that wait for lanes and loops.
type blockingCounters struct {
	index indexer.Stats
	peers []server.PeerTraffic
}

// readCounters returns the previous counters while the node is stalled, so that the status can report the stall.
func (b *clusterBackend) readCounters() *blockingCounters {
	if b.m.Stalled() != "" {
		return cmp.Or(b.counters.Load(), &blockingCounters{})
	}
	c := &blockingCounters{b.node.Index().Stats(), b.peers()}
	b.counters.Store(c)
	return c
}

func (b *clusterBackend) diskStatus() server.DiskStatus {
	s := server.DiskStatus{Free: b.disk.FreeSpace(), Full: b.m.DiskFull(), Stalled: b.m.DiskStalled(), Known: true}
	s.Low = s.Full || b.disk.LowSpace()
	if err := b.m.SnapshotFailure(); err != nil {
		s.SnapshotError = err.Error()
	}
	if time.Since(b.began) < damageShownFor {
		s.DamagedSnapshot = cmp.Or(b.disk.DamagedSnapshot(), b.m.DamagedSnapshot())
	}
	return s
}
