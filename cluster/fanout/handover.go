package fanout

import "github.com/kvcluster/kvcluster/cluster/state"

// heedHandover holds acknowledgements back for the owners of a slot that is being handed over.
// A fence does not stop their reads (rule H3), so each counts until it has applied what carries or
// closes its replicas (told), or until its lease must have shown it the end of the handover. The
// caller holds the slot's lock.
func (f *Fanout) heedHandover(t *table, s *slot, told map[*peer]wait) {
	if !releasedAt(t.view, s.tenure) {
		return
	}
	pending := func() bool { return releasedAt(f.table.Load().view, s.tenure) }
	for _, pe := range f.peers.all() {
		if !pe.self() && !t.routed(s, pe).empty() {
			f.unfenced.add(unfencedOwner{told: told[pe], pending: pending, linger: int64(f.cfg.Linger)})
		}
	}
}

// releasedAt reports whether a handover that began an assignment epoch is unfinished.
func releasedAt(v *state.View, tenure uint64) bool {
	for _, id := range v.Handovers() {
		if a := v.Assignments[id]; a.Tenure == tenure && a.Handover.Released() {
			return true
		}
	}
	return false
}

// extend restarts the owner's deadline until its handover has ended.
func (o *unfencedOwner) extend(clock func() int64) {
	if o.pending == nil {
		return
	}
	if o.confirmed() || !o.pending() {
		o.pending = nil
	}
	o.until = clock() + o.linger
}

func (o *unfencedOwner) confirmed() bool { return o.told.s != nil && o.told.s.acked.Load() >= o.told.n }
