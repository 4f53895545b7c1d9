package upstream

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/router/routing/policy"
	"github.com/kvcluster/kvcluster/router/routing/request"
)

// minMetricsGap separates two reads of an engine's metrics. Responses with 404 can make Relist run much more often.
const minMetricsGap = 5 * time.Second

// adapterFacts is what an engine has said about its adapters.
type adapterFacts struct {
	slots    atomic.Int32
	baseSlot atomic.Bool // see policy.AdapterSlots
	upToDate atomic.Bool // this router has sent no request for an adapter since the last read
	read     atomic.Pointer[time.Time]
	lastUse  atomic.Pointer[map[string]float64] // at that read
}

// AdapterSlots returns the room of each rank for adapters.
func (e *Engine) AdapterSlots() policy.AdapterSlots {
	return policy.AdapterSlots{Total: int(e.adapters.slots.Load()), Base: e.adapters.baseSlot.Load()}
}

// NoteAdapterRequest makes a later Relist read the engine's use of adapters again.
func (e *Engine) NoteAdapterRequest() { e.adapters.upToDate.Store(false) }

// readAdapters reports the adapters that the engine has used since the last read, for any client.
// A failure leaves the router with what it knows of its own requests.
func (e *Engine) readAdapters() {
	facts := &e.adapters
	listed := map[string]bool{}
	for _, m := range e.Models() {
		if m.Parent != "" {
			listed[m.ID] = true
		}
	}
	if len(listed) == 0 || !e.Dialect().Has(request.AdapterMetric) {
		return
	}
	if read := facts.read.Load(); read != nil && time.Since(*read) < minMetricsGap {
		return
	}
	if facts.upToDate.Swap(true) {
		return
	}
	facts.read.Store(new(time.Now()))
	ctx, cancel := context.WithTimeout(e.Context, 2*e.cfg.ProbeTimeout)
	defer cancel()
	use, err := e.API(e.cfg.Authorization).AdapterUse(ctx, listed)
	if err != nil {
		return
	}
	facts.slots.Store(int32(use.Slots))
	facts.baseSlot.Store(false)
	before := *cmp.Or(facts.lastUse.Swap(&use.Last), new(map[string]float64))
	used := slices.SortedFunc(maps.Keys(use.Last), func(a, b string) int { return cmp.Compare(use.Last[a], use.Last[b]) })
	e.cfg.AdaptersUsed(e, slices.DeleteFunc(used, func(name string) bool { return use.Last[name] == before[name] }))
}
