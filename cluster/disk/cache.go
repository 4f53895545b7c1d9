package disk

import (
	"sync"

	"github.com/hashicorp/raft"
)

// cache keeps the latest log entries in memory, because replication to followers reads them again. It works
// like raft.LogCache, but preserves errors for errors.Is.
type cache struct {
	*guard              // the underlying store; immutable
	mu     sync.RWMutex // guards ring
	ring   []*raft.Log  // entry i is at index i % len(ring)
}

func newCache(g *guard, entries int) *cache {
	return &cache{guard: g, ring: make([]*raft.Log, max(entries, 1))}
}

// GetLog implements raft.LogStore.
func (c *cache) GetLog(index uint64, log *raft.Log) error {
	c.mu.RLock()
	l := c.ring[index%uint64(len(c.ring))]
	c.mu.RUnlock()
	if l != nil && l.Index == index {
		*log = *l
		return nil
	}
	return c.guard.GetLog(index, log)
}

// StoreLog implements raft.LogStore.
func (c *cache) StoreLog(log *raft.Log) error { return c.StoreLogs([]*raft.Log{log}) }

// StoreLogs implements raft.LogStore. It caches entries only after they are stored, because Raft treats every
// readable entry as durable.
func (c *cache) StoreLogs(logs []*raft.Log) error {
	if err := c.guard.StoreLogs(logs); err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, l := range logs {
		c.ring[l.Index%uint64(len(c.ring))] = l
	}
	return nil
}

// DeleteRange implements raft.LogStore.
func (c *cache) DeleteRange(first, last uint64) error {
	c.mu.Lock()
	clear(c.ring)
	c.mu.Unlock()
	return c.guard.DeleteRange(first, last)
}
