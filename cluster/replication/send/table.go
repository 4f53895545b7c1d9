package send

import (
	"iter"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// table holds the slots and routes for one view. It is immutable once it is stored in Fanout.table.
type table struct {
	view         *state.View // nil before the first SetView
	partitions   int
	slots        slotSet
	retired      []*slot                 // those of slots whose last frames may still arrive
	receivers    [][]receiver            // by partition: owners and targets
	routings     [shard.Stripes]*routing // by stripe
	everReceived []set                   // by peer index: partitions that the peer has received in any view
	none         set                     // the empty set, shared
}

// mayHave returns the partitions that p may have on disk. A restarted owner still has those it held before.
func (t *table) mayHave(p *peer) set { return t.setOf(t.everReceived, p) }

// quarantine returns that of a remote peer. Local replicas use no network bandwidth, so this node has none.
func (t *table) quarantine(p *peer) state.Quarantine {
	if p.self() {
		return state.Quarantine{}
	}
	m, _ := t.view.Member(p.name)
	return m.Quarantine
}

// sheds returns the partitions of a slot that a slow peer is about to lose, or nil. An isolated peer loses all, and a
// sidelined one those that a job drops without a replacement. The caller holds s.mu.
func (t *table) sheds(s *slot, p *peer) (parts set) {
	switch q := t.quarantine(p); {
	case q.Share() > 0:
		return nil
	case q.Isolated():
		return s.touched
	}
	parts = newSet(t.partitions)
	for _, j := range t.view.Jobs {
		for _, move := range j.Moves {
			if move.Drop == p.name && move.To == "" && move.Stripes().Has(s.stripe) {
				parts.add(int(move.Partition))
			}
		}
	}
	return parts
}

// recordReceivers sets t.everReceived to that of old plus t's receivers.
func (t *table) recordReceivers(old *table) {
	for _, before := range old.everReceived {
		t.everReceived = append(t.everReceived, before.clone())
	}
	for p, receivers := range t.receivers {
		for _, r := range receivers {
			t.everReceived = t.mark(t.everReceived, r.peer, p)
		}
	}
}

func keyOf(g indexer.GroupID, s indexer.Slot) uint64 { return uint64(g)<<32 | uint64(s) }

// SetView installs a new view. Frames written after it returns follow that view. It must be called before
// ingest acts on the view, and calls must not overlap. A view older than the current one is ignored.
func (f *Fanout) SetView(v *state.View) {
	f.build.Lock()
	old := f.table.Load()
	if old.view != nil && v.Index < old.view.Index {
		f.build.Unlock()
		return
	}
	t, sameLayout := new(*old), old.view != nil && equalLayouts(old.view, v)
	if t.view = v; !sameLayout {
		f.peers.follow(v)
		t = &table{view: v, partitions: len(v.Owners), none: newSet(len(v.Owners)), receivers: f.receiversIn(v)}
		f.linger(old, t, time.Now())
		f.route(t)
		t.recordReceivers(old)
	}
	changed := v.ChangedSources(old.view)
	if sameLayout && f.sameSlots(old.view, v, changed) {
		f.table.Store(t)
		f.build.Unlock()
		if len(v.Jobs) > 0 { // a job may wait for this node again
			f.wakeUp()
		}
		return
	}
	fresh, gone := f.slotsOf(t, old, changed)
	f.table.Store(t)
	f.build.Unlock()
	for _, s := range gone {
		s.end()
	}
	for _, s := range fresh {
		s.mu.Lock()
		for _, pe := range f.peers.all() {
			s.openEmpty(t, pe, s.since)
		}
		s.mu.Unlock()
	}
	if !sameLayout {
		f.wakeUp()
		return
	}
	for _, id := range changed {
		for name := range f.ranksOf(v, id) {
			f.suspects.add(t.slots.get(name.Group, name.Slot))
		}
	}
	f.signalRun()
}

// equalLayouts reports whether two views have the same members and receivers.
func equalLayouts(a, b *state.View) bool {
	sameJob := func(x, y state.Job) bool { return x.ID == y.ID && slices.Equal(x.Moves, y.Moves) }
	return slices.EqualFunc(a.Jobs, b.Jobs, sameJob) && slices.Equal(a.Members, b.Members) && slices.EqualFunc(a.Owners, b.Owners, slices.Equal)
}

// sameSlots reports whether slotsOf would return the slots of view a again for view b.
func (f *Fanout) sameSlots(a, b *state.View, changed []uint64) bool {
	for _, id := range changed {
		if a.Assignment(id).Node != f.cfg.Name && b.Assignment(id).Node != f.cfg.Name {
			continue
		}
		before, _ := a.Catalog.Source(id)
		after, _ := b.Catalog.Source(id)
		from, to := a.Assignment(id), b.Assignment(id)
		if from.Node != to.Node || from.AssignmentEpoch != to.AssignmentEpoch || !slices.EqualFunc(before.Ranks, after.Ranks, func(x, y catalog.Rank) bool {
			return x.Slot == y.Slot && x.Incarnation == y.Incarnation && x.CatchingUp == y.CatchingUp
		}) {
			return false
		}
	}
	return slices.Equal(a.ToPurge[f.cfg.Name], b.ToPurge[f.cfg.Name])
}

// slotsOf populates t with the slots whose streams the view assigns to this node, and with retired slots whose
// last frames may still arrive. changed lists the streams that differ from old. It returns the slots that were
// created and those that were removed.
func (f *Fanout) slotsOf(t, old *table, changed []uint64) (fresh, gone []*slot) {
	t.slots = old.slots.successor()
	t.retired = nil
	removed := slices.Clone(old.retired)
	for _, id := range changed {
		for name := range f.ranksOf(old.view, id) {
			removed = append(removed, old.slots.get(name.Group, name.Slot))
		}
	}
	for _, s := range removed {
		t.slots.edit(s.name.Group, s.name.Slot, slotEntry{})
	}
	for _, id := range changed {
		for name, r := range f.ranksOf(t.view, id) {
			s := old.slots.get(name.Group, name.Slot)
			if s == nil || s.name != name || s.epoch != t.view.Assignment(id).AssignmentEpoch {
				s = f.newSlot(t, id, name, r)
				fresh = append(fresh, s)
			}
			t.slots.edit(name.Group, name.Slot, slotEntry{slot: s, catchingUp: r.CatchingUp})
		}
	}
	t.keepRetired(old, t.view.ToPurge[f.cfg.Name])
	gone = slices.DeleteFunc(removed, func(s *slot) bool { return t.slots.get(s.name.Group, s.name.Slot) == s })
	return fresh, gone
}

// ranksOf yields the ranks of a source if the view assigns it to this node. v may be nil.
func (f *Fanout) ranksOf(v *state.View, source uint64) iter.Seq2[wire.SlotIncarnation, catalog.Rank] {
	return func(yield func(wire.SlotIncarnation, catalog.Rank) bool) {
		if v == nil || v.Assignment(source).Node != f.cfg.Name {
			return
		}
		src, _ := v.Catalog.Source(source)
		for _, r := range src.Ranks {
			name := wire.SlotIncarnation{Group: indexer.GroupID(src.Group.ID), Slot: indexer.Slot(r.Slot), Incarnation: r.Incarnation}
			if r.Incarnation != 0 && !yield(name, r) {
				return
			}
		}
	}
}

func (f *Fanout) newSlot(t *table, source uint64, name wire.SlotIncarnation, r catalog.Rank) *slot {
	a := t.view.Assignment(source)
	return &slot{
		f:        f,
		name:     name,
		epoch:    a.AssignmentEpoch,
		stripe:   t.view.SourceStripe(source),
		since:    time.Now(),
		fresh:    r.Incarnation >= a.AssignmentEpoch,
		touched:  newSet(t.partitions),
		position: make([]uint64, t.partitions),
		written:  make([]uint32, t.partitions),
	}
}

// keepRetired adds the slots of old that this node has yet to purge.
func (t *table) keepRetired(old *table, toPurge []catalog.Retired) {
	for _, r := range toPurge {
		group := indexer.GroupID(r.Group)
		number := indexer.Slot(r.Slot)
		s := old.slots.get(group, number)
		if s == nil || s.name.Incarnation != r.Incarnation || t.slots.get(group, number) != nil {
			continue
		}
		t.slots.edit(group, number, slotEntry{slot: s, retired: true})
		t.retired = append(t.retired, s)
		s.mu.Lock()
		s.retired = true
		s.dropPending()
		s.mu.Unlock()
	}
}
