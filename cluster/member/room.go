package member

import (
	"context"
	"encoding/json"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/budget"
	"github.com/kvcluster/kvcluster/cluster/state"
)

// An ingest node that loads dumps, or waits to request dropped blocks, polls the memory of the other owners.

const (
	methodUsage = "ingest.usage"
	// usageEvery is the least time between two polls, and usageValid how long the result of one holds.
	usageEvery, usageValid = 250 * time.Millisecond, 3 * time.Second
)

// ownersUsage is safe for concurrent use.
type ownersUsage struct {
	wanted chan struct{} // holds one request for a poll
	latest atomic.Pointer[usagePoll]
}

type usagePoll struct {
	at     time.Time
	owners []budget.Usage
	failed bool // some live owner did not respond
}

// get implements ingest.Deps.OwnersUsage.
func (o *ownersUsage) get() (_ []budget.Usage, known bool) {
	select {
	case o.wanted <- struct{}{}:
	default:
	}
	if p := o.latest.Load(); p != nil && time.Since(p.at) < usageValid {
		return p.owners, !p.failed
	}
	return nil, false
}

func (m *Member) pollOwnersUsage(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-m.usage.wanted:
		}
		if v := m.control.View(); v.Supports(state.Protocol11) {
			m.usage.latest.Store(m.askUsage(ctx, v))
		}
		select {
		case <-ctx.Done():
		case <-time.After(usageEvery):
		}
	}
}

func (m *Member) askUsage(ctx context.Context, v *state.View) *usagePoll {
	ctx, cancel := context.WithTimeout(ctx, usageValid/2)
	defer cancel()
	p := &usagePoll{at: time.Now()}
	var mu sync.Mutex
	var wg sync.WaitGroup
	for _, x := range v.Members {
		if x.Name == m.cfg.Self.Name || !m.alive(x.Name) || x.Quarantine.Isolated() || !receivesFrames(v, x.Name) {
			continue
		}
		wg.Go(func() {
			var u budget.Usage
			raw, err := m.hub.Call(ctx, x.Name, methodUsage, nil)
			failed := err != nil || json.Unmarshal(raw, &u) != nil
			mu.Lock()
			defer mu.Unlock()
			p.owners, p.failed = append(p.owners, u), p.failed || failed
		})
	}
	wg.Wait()
	return p
}

func receivesFrames(v *state.View, name string) bool {
	for p := range v.Owners {
		if v.Received(uint32(p), name) != 0 {
			return true
		}
	}
	return false
}

func (m *Member) serveUsage(context.Context, string, []byte) ([]byte, error) {
	return json.Marshal(m.node.Ingest().Usage())
}
