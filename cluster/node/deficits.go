package node

import (
	"context"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/cluster/control"
	"github.com/kvcluster/kvcluster/cluster/plan"
)

// deficitCache limits a node's requests for control.Deficits, however many clients list the members.
type deficitCache struct {
	mu       sync.Mutex
	fetched  time.Time
	byMember map[string]plan.Deficit
}

// recent returns the deficits by member, or nil if the leader does not respond in time.
func (d *deficitCache) recent(c *control.Control) map[string]plan.Deficit {
	d.mu.Lock()
	defer d.mu.Unlock()
	if time.Since(d.fetched) >= sizesAge {
		ctx, cancel := context.WithTimeout(context.Background(), balanceTimeout)
		defer cancel()
		d.byMember, _ = c.Deficits(ctx) // the status reports a missing leader by itself
		d.fetched = time.Now()
	}
	return d.byMember
}
