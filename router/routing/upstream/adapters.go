package upstream

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/router/routing/engineapi"
	"github.com/kvcluster/kvcluster/router/routing/policy"
	"github.com/kvcluster/kvcluster/router/routing/request"
)

// adapterFacts is what an engine has said about its adapters.
type adapterFacts struct {
	slots    atomic.Int32
	baseSlot atomic.Bool // see policy.AdapterSlots
	upToDate atomic.Bool // this router has sent no request for an adapter since the last read
	read     atomic.Pointer[time.Time]
	lastUse  atomic.Pointer[map[string]float64]     // AdapterUse.Last at that read
	paths    atomic.Pointer[engineapi.AdapterPaths] // immutable
	movedAt  atomic.Pointer[time.Time]              // when a name last came from another path
}

// AdapterSlots returns the capacity of each rank for adapters.
func (e *Engine) AdapterSlots() policy.AdapterSlots {
	return policy.AdapterSlots{Total: int(e.adapters.slots.Load()), Base: e.adapters.baseSlot.Load()}
}

// reportMoveFor is how long a moved adapter is reported. The index keeps the doubt, and this outlasts its failovers.
const reportMoveFor = 30 * time.Second

// notePaths records where the adapters of a model list come from.
func (e *Engine) notePaths(cards []engineapi.Model) {
	paths := maps.Clone(*cmp.Or(e.adapters.paths.Load(), &engineapi.AdapterPaths{}))
	if paths.Update(cards) {
		e.adapters.movedAt.Store(new(time.Now()))
	}
	e.adapters.paths.Store(&paths)
}

// AdapterMoved reports whether the engine has just loaded an adapter's name from another path.
func (e *Engine) AdapterMoved() bool {
	at := e.adapters.movedAt.Load()
	return at != nil && time.Since(*at) < reportMoveFor
}

// NoteAdapterRequest makes a later Relist read the engine's use of adapters again.
func (e *Engine) NoteAdapterRequest() { e.adapters.upToDate.Store(false) }

// readAdapters reads from the engine's metrics which adapters any client has used since the last read, and passes
// them to Config.AdaptersUsed. After a failure, the router still knows its own requests.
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
	use, err := e.ownAPI().AdapterUse(ctx, listed)
	if err != nil {
		return
	}
	facts.slots.Store(int32(use.Slots))
	facts.baseSlot.Store(false)
	before := *cmp.Or(facts.lastUse.Swap(&use.Last), new(map[string]float64))
	used := slices.SortedFunc(maps.Keys(use.Last), func(a, b string) int { return cmp.Compare(use.Last[a], use.Last[b]) })
	e.cfg.AdaptersUsed(e, slices.DeleteFunc(used, func(name string) bool { return use.Last[name] == before[name] }))
}
