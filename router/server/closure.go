package server

import (
	"cmp"
	"context"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/auth"
)

// maxPendingCallers bounds the callers that an open node remembers.
const maxPendingCallers = 256

// Closure says whether a node has closed: only local callers then go without a token. The zero value is closed.
// A cluster stays open while it is upgraded or gets its key, and meanwhile notes the callers that it would refuse.
type Closure struct {
	// Describe, if set, returns Status.OpenAccess while the node is open. Set it before New.
	Describe func(context.Context) *api.OpenAccess

	open atomic.Bool
	mu   struct {
		sync.Mutex
		pending map[pendingCaller]pendingCall
	}
}

type pendingCaller struct {
	address netip.Addr
	need    auth.Role
}

type pendingCall struct {
	route string
	at    time.Time
}

// SetOpen opens or closes the node.
func (c *Closure) SetOpen(open bool) { c.open.Store(open) }

// IsClosed reports whether remote callers need tokens. A nil Closure never closes.
func (c *Closure) IsClosed() bool { return c != nil && !c.open.Load() }

func (c *Closure) notePending(who pendingCaller, route string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.pending == nil {
		c.mu.pending = map[pendingCaller]pendingCall{}
	}
	if _, known := c.mu.pending[who]; known || len(c.mu.pending) < maxPendingCallers {
		c.mu.pending[who] = pendingCall{route, time.Now()}
	}
}

// PendingCallers returns the callers that this node would have refused, had it been closed. It forgets them
// after the same time as other past problems.
func (c *Closure) PendingCallers() (callers []api.Caller) {
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.DeleteFunc(c.mu.pending, func(_ pendingCaller, call pendingCall) bool { return time.Since(call.at) > lossReportedFor })
	for who, call := range c.mu.pending {
		callers = append(callers, api.Caller{Address: who.address.String(), Role: who.need.String(), Route: call.route})
	}
	return callers
}

// describe returns Status.OpenAccess, with one entry for each address.
func (c *Closure) describe(ctx context.Context) *api.OpenAccess {
	if c == nil || c.IsClosed() || c.Describe == nil {
		return nil
	}
	open := c.Describe(ctx)
	if open == nil {
		return nil
	}
	slices.SortFunc(open.Callers, func(a, b api.Caller) int {
		roleA, _ := auth.ParseRole(a.Role) // an unknown role sorts last
		roleB, _ := auth.ParseRole(b.Role)
		return cmp.Or(cmp.Compare(a.Address, b.Address), cmp.Compare(roleB, roleA), cmp.Compare(a.Route, b.Route))
	})
	open.Callers = slices.CompactFunc(open.Callers, func(a, b api.Caller) bool { return a.Address == b.Address })
	return open
}
