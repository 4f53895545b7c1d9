package catalog

import (
	"cmp"
	"maps"
	"slices"

	"github.com/google/btree"
)

// Successive views share everything that did not change: workers and sources are in
// copy-on-write B-trees, and holders in immutable chunks. Publishing a change to one worker
// therefore does not walk the others.

const (
	treeDegree  = 16
	holderChunk = 64
)

// workerEntry is a worker as views share it. Its Group pointers are nil, because a Group
// belongs to one view.
type workerEntry struct {
	worker   string
	group    uint32
	ranks    []Rank
	sources  []Source
	drainers Drainers
	period   DrainPeriod
}

// sourceEntry points into the sources of a workerEntry.
type sourceEntry struct {
	id     uint64
	group  uint32
	source *Source
}

// holders is a chunk of consecutive slots of a group. It is immutable once published.
type holders struct {
	slots    [holderChunk]Holder // Incarnation 0 = the slot is not live
	ranks    [holderChunk]*Rank  // in the workers' entries; nil = the slot is not live
	maxWhole uint64              // the highest Whole in slots
}

// published is the basis of the latest view. Like the Catalog, it belongs to the goroutine that applies the log.
type published struct {
	view    *View                       // the latest view; nil = the next view is built from scratch
	workers *btree.BTreeG[*workerEntry] // by name; each view has a clone
	sources *btree.BTreeG[sourceEntry]  // by source ID; each view has a clone
	dirty   map[string]bool             // workers that have changed since the latest view
}

// changed records a change after which the next view is built from scratch.
func (c *Catalog) changed(index uint64) { c.index, c.view, c.published = index, nil, published{} }

// changedWorker records a change of one worker's ranks, sources or live slots.
func (c *Catalog) changedWorker(index uint64, worker string) {
	c.index, c.view = index, nil
	if c.published.view != nil {
		c.published.dirty[worker] = true
	}
}

// View returns the current view. It returns the same pointer until the catalog changes.
func (c *Catalog) View() *View {
	if c.view != nil {
		return c.view
	}
	p := &c.published
	v := &View{Index: c.index, ranks: c.ranks, groups: map[GroupKey]*Group{}, byID: map[uint32]*Group{}, lists: new(lists), id: new(viewID)}
	previous := p.view
	if previous != nil {
		v.follows, v.digest = previous.id, previous.digest
	} else {
		previous = &View{}
		p.workers = btree.NewG(treeDegree, func(a, b *workerEntry) bool { return a.worker < b.worker })
		p.sources = btree.NewG(treeDegree, func(a, b sourceEntry) bool { return a.id < b.id })
		p.dirty = map[string]bool{}
		for worker := range c.workers {
			p.dirty[worker] = true
		}
	}
	stale := map[uint32][]uint32{} // by group: chunks of holders
	note := func(e *workerEntry) {
		for _, r := range e.ranks {
			stale[e.group] = append(stale[e.group], r.Slot/holderChunk)
			v.digest ^= r.Digest()
		}
		for _, s := range e.sources {
			v.changed = append(v.changed, s.ID)
		}
	}
	var entries []*workerEntry // the new ones
	for worker := range p.dirty {
		if old, ok := p.workers.Delete(&workerEntry{worker: worker}); ok {
			note(old)
			for _, s := range old.sources {
				p.sources.Delete(sourceEntry{id: s.ID})
			}
		}
		if w := c.workers[worker]; w != nil {
			e := w.entry()
			note(e)
			entries = append(entries, e)
			p.workers.ReplaceOrInsert(e)
			for i, s := range e.sources {
				p.sources.ReplaceOrInsert(sourceEntry{s.ID, e.group, &e.sources[i]})
			}
		}
	}
	slices.Sort(v.changed)
	v.changed = slices.Compact(v.changed)
	for k, g := range c.groups {
		out := g.publish(previous.byID[g.id], stale[g.id])
		v.groups[k], v.byID[g.id] = out, out
	}
	for _, e := range entries { // their chunks were stale, so no earlier view shares them
		for i := range e.ranks {
			r := &e.ranks[i]
			v.byID[e.group].holders[r.Slot/holderChunk].ranks[r.Slot%holderChunk] = r
		}
	}
	v.workers, v.sources = p.workers.Clone(), p.sources.Clone()
	c.view, p.view, p.dirty = v, v, map[string]bool{}
	return v
}

func (w *worker) entry() *workerEntry {
	e := &workerEntry{worker: w.worker, group: w.group.id, ranks: make([]Rank, 0, len(w.ranks)), drainers: w.drainers}
	if w.drainers == ByOperator { // a pod that is unready or terminating cannot serve out the period
		e.period = w.period
	}
	for _, r := range w.sorted() {
		e.ranks = append(e.ranks, *r)
	}
	for k, id := range w.sources {
		s := Source{ID: id, Worker: w.worker, Endpoint: k.endpoint, Topic: k.topic}
		for _, r := range e.ranks {
			if r.Endpoint == k.endpoint && r.Topic == k.topic {
				s.Ranks = append(s.Ranks, r)
				s.ReplayEndpoint = cmp.Or(s.ReplayEndpoint, r.ReplayEndpoint)
			}
		}
		e.sources = append(e.sources, s)
	}
	return e
}

// publish returns the group for a view. old is its predecessor, or nil, and stale lists the
// chunks of holders that differ from it.
func (g *group) publish(old *Group, stale []uint32) *Group {
	if old != nil && len(stale) == 0 && old.slots == len(g.slots) {
		return old
	}
	out := &Group{
		ID: g.id, Key: g.key, BlockSize: g.blockSize, Bigram: g.bigram, Traits: g.traits,
		slots: len(g.slots), holders: make([]*holders, (len(g.slots)+holderChunk-1)/holderChunk),
	}
	// Unchanged chunks are read only if the highest Whole may have fallen.
	recount := false
	if old != nil {
		copy(out.holders, old.holders)
		recount = old.maxWhole != 0 && slices.ContainsFunc(stale, func(i uint32) bool { return out.holders[i] != nil && out.holders[i].maxWhole == old.maxWhole })
		if !recount {
			out.maxWhole = old.maxWhole
		}
	}
	for _, i := range stale {
		out.holders[i] = nil
	}
	for i, chunk := range out.holders {
		if chunk == nil {
			chunk = new(holders)
			for j, s := range g.slots[i*holderChunk : min((i+1)*holderChunk, len(g.slots))] {
				if s.state == slotLive {
					chunk.slots[j], chunk.maxWhole = s.holder, max(chunk.maxWhole, s.holder.Whole)
				}
				if s.state == slotLive && old != nil {
					chunk.ranks[j] = old.Rank(uint32(i*holderChunk + j))
				}
			}
			out.holders[i] = chunk
		} else if !recount {
			continue
		}
		out.maxWhole = max(out.maxWhole, chunk.maxWhole)
	}
	return out
}

// SourceIDs returns the IDs of all sources, in no order.
func (c *Catalog) SourceIDs() []uint64 { return slices.Collect(maps.Keys(c.sources)) }

// NumSources returns the number of sources.
func (c *Catalog) NumSources() int { return len(c.sources) }

// SourcesOf returns the IDs of a worker's sources, in no order.
func (c *Catalog) SourcesOf(worker string) []uint64 {
	if w := c.workers[worker]; w != nil {
		return slices.Collect(maps.Values(w.sources))
	}
	return nil
}

// HasSource reports whether a source exists.
func (c *Catalog) HasSource(id uint64) bool { return c.sources[id].worker != nil }
