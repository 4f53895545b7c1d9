package owner

import "github.com/kvcluster/kvcluster/cluster/copywire"

// handover names the two assignment epochs of a planned move.
type handover struct{ from, to uint64 }

// BeginHandover keeps the replicas of epoch from readable while the slot is fenced at epoch to
// (rule H3). It must be called before the fence. The returned function ends that.
func (o *Owner) BeginHandover(l copywire.SlotLife, from, to uint64) (end func()) {
	if !inBounds(l.Group, l.Slot) {
		return func() {}
	}
	_, sl := o.table.slot(l.Group, l.Slot)
	h := &handover{from, to}
	sl.handover.Store(h)
	return func() { sl.handover.CompareAndSwap(h, nil) }
}

// handsOver reports whether a replica of an older epoch is readable because of a handover.
func (sl *slot) handsOver(tenure uint64) bool {
	h := sl.handover.Load()
	return h != nil && h.from == tenure && h.to == sl.tenure.Load()
}

// missed takes a replica out of service because a message of its writer was refused by a fence.
// That writer may have released the stream while this node was silent, so without this a handover
// would read the replica as current. It stays whole up to its label, for a failover.
func (w *worker) missed(sl *slot, r *record, tenure uint64) {
	if phase(r.state.Load()) >= filled && r.tenure.Load() <= tenure && r.lapse(w.id) {
		sl.keeps.Store(true)
	}
}
