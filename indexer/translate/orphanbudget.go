package translate

import "sync/atomic"

// Headroom is a memory budget for orphan blocks, which translators may share. Budgets can be nested: each worker
// has one within the budget of the process, so that no worker can use all of it. When a budget or an enclosing
// one is exceeded, the translator that adds orphans evicts its own oldest ones. The limit can therefore be
// exceeded while one event is being added. A Headroom is safe for concurrent use.
type Headroom struct {
	max   atomic.Int64 // limit in bytes
	outer *Headroom    // enclosing budget, or nil; immutable
	used  atomic.Int64 // bytes charged, including those of nested budgets
}

// NewHeadroom returns a budget of max bytes. If outer is not nil, usage also counts against outer.
func NewHeadroom(max int64, outer *Headroom) *Headroom {
	r := &Headroom{outer: outer}
	r.SetMax(max)
	return r
}

// SetMax changes the limit. Translator.Economize evicts the orphans above it.
func (r *Headroom) SetMax(max int64) { r.max.Store(max) }

// Used returns the bytes in use.
func (r *Headroom) Used() int64 { return r.used.Load() }

func (r *Headroom) add(n int64) {
	for ; r != nil; r = r.outer {
		r.used.Add(n)
	}
}

func (r *Headroom) full() bool {
	for ; r != nil; r = r.outer {
		if r.used.Load() > r.max.Load() {
			return true
		}
	}
	return false
}
