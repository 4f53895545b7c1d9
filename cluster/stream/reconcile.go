package stream

import (
	"slices"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// Follow opens, updates and closes sources to match those that a view assigns or offers to the node. since is
// the view of the previous call, or nil. Follow returns before the loops have applied the changes.
func (m *Manager) Follow(v, since *state.View, node string) {
	m.reconcile(v.Catalog, v.ChangedSources(since), func(id uint64) (Handover, bool) {
		a := v.Assignment(id)
		spec, ok := v.Catalog.Source(id)
		return Handover{a.Handover, spec, a.AssignmentEpoch, a.Handover.To == node}, ok && a.Node == node
	})
}

// assignments looks up a source in a view. It returns the source with its assignment epoch and its handover, if any,
// and whether this node is the source's ingest node.
type assignments func(id uint64) (h Handover, mine bool)

// reconcile applies a view to the sources that have changed. It ignores views older than the latest.
func (m *Manager) reconcile(view *catalog.View, changed []uint64, assigned assignments) {
	m.mu.Lock()
	defer m.mu.Unlock()
	before := m.mu.view
	if before != nil && view.Index < before.Index {
		return
	}
	m.mu.view = view
	m.reconcileEntries(view, changed, assigned)
	for _, id := range changed {
		spec, exists := view.Source(id)
		if !exists && before != nil {
			spec, _ = before.Source(id)
			m.forgetGroup(view, spec.Group)
		}
		m.retireLeft(spec.Worker)
	}
}

// reconcileEntries opens, updates and drops the entries of some sources. The caller holds m.mu.
func (m *Manager) reconcileEntries(view *catalog.View, ids []uint64, assigned assignments) {
	var gone []uint64
	for _, id := range ids {
		h, mine := assigned(id)
		m.reconcileStandby(id, h)
		if !mine {
			gone = append(gone, id)
			continue
		}
		spec := h.Source
		foreign := foreignRanks(view, spec)
		e := m.mu.entries[id]
		switch {
		case e == nil || e.epoch != h.AssignmentEpoch:
			e = m.open(e, h, foreign)
		case !sameSource(e.spec, spec) || !slices.Equal(e.foreign, foreign):
			had := e.spec.Ranks
			e.spec = spec
			e.foreign = foreign
			m.own(e, had)
			e.loop.tl.Post(func() { e.source.update(spec, foreign) })
		}
		e.postHandover(h)
	}
	for _, id := range gone {
		if e := m.mu.entries[id]; e != nil {
			m.drop(view, id, e)
		}
	}
}

// reconcileStandby subscribes to a source that a handover offers to this node, and closes that subscription if the
// offer ends. A source on standby buffers its batches, and writes nothing. The caller holds m.mu.
func (m *Manager) reconcileStandby(id uint64, h Handover) {
	if e := m.mu.standby[id]; e != nil && e.handover.ID != h.ID {
		delete(m.mu.standby, id)
		m.mu.load[e.loop.index]--
		e.loop.tl.Post(func() { e.source.close(func(catalog.Rank) bool { return false }) })
	}
	if !h.Incoming || !h.Offered() {
		return
	}
	if m.mu.standby[id] == nil {
		e := &entry{loop: m.loops[m.place(h.Source)]}
		m.mu.standby[id] = e
		e.loop.tl.Post(func() {
			e.source = newSource(e.loop, e, h.Source) // a source on standby has no slots, and is not in loop.sources
			e.source.followHandover(h)
			e.source.open()
		})
	}
	m.mu.standby[id].postHandover(h)
}

// postHandover passes a changed handover to the entry's source, on its loop.
func (e *entry) postHandover(h Handover) {
	if e.handover != h.Handover {
		e.handover = h.Handover
		e.loop.tl.Post(func() { e.source.followHandover(h) })
	}
}

// open begins to ingest a source under a new epoch. It reuses the subscription of the source's standby entry,
// if there is one. e is the entry from an earlier epoch, or nil. That entry's source is closed and replaced,
// because other nodes may have written its slots since. The caller holds m.mu.
func (m *Manager) open(e *entry, h Handover, foreign []uint32) *entry {
	spec := h.Source
	standby := m.mu.standby[spec.ID]
	if e != nil {
		m.leave(e)
	} else {
		e = standby
		if e == nil {
			e = &entry{loop: m.loops[m.place(spec)]}
		}
		delete(m.mu.standby, spec.ID)
		m.mu.entries[spec.ID] = e
		m.mu.byWorker[spec.Worker] = append(m.mu.byWorker[spec.Worker], e)
	}
	e.spec = spec
	e.foreign = foreign
	e.epoch = h.AssignmentEpoch
	e.handover = h.Handover
	m.own(e, nil)
	e.loop.tl.Post(func() {
		var closed *source
		if e != standby {
			closed = e.source
			if closed != nil {
				closed.close(func(catalog.Rank) bool { return false })
			}
			e.source = newSource(e.loop, e, spec)
		}
		s := e.source
		s.epoch = h.AssignmentEpoch
		e.loop.sources[spec.ID] = s
		s.followHandover(h)
		s.update(spec, foreign)
		s.continueHistory(closed, h.Loss)
		if e != standby {
			s.open()
		}
		s.publish(e.loop.tl.Now())
	})
	return e
}

// drop closes a source that was unregistered or assigned to another node. In the second case the slots keep
// their blocks, and the other node writes them from now on. The caller holds m.mu.
func (m *Manager) drop(view *catalog.View, id uint64, e *entry) {
	delete(m.mu.entries, id)
	m.mu.byWorker[e.spec.Worker] = slices.DeleteFunc(m.mu.byWorker[e.spec.Worker], func(o *entry) bool { return o == e })
	if len(m.mu.byWorker[e.spec.Worker]) == 0 {
		delete(m.mu.byWorker, e.spec.Worker)
	}
	m.mu.load[e.loop.index]--
	if use := m.mu.bound[e.spec.Endpoint]; use != nil {
		use.sources--
		if use.sources == 0 {
			delete(m.mu.bound, e.spec.Endpoint)
		}
	}
	m.leave(e)
	moved := feeds(view, e.spec)
	e.loop.tl.Post(func() {
		delete(e.loop.sources, id)
		e.source.close(func(r catalog.Rank) bool { return !moved && !isLive(view, incarnationOf(e.spec, r)) })
	})
}
