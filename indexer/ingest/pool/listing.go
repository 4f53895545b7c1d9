package pool

import (
	"bytes"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
)

// The master announces some losses in no event, so the inventory is reloaded from the master's list of keys. Such a
// reload is a "listing". The list corresponds to no particular batch, and events continue to apply while it arrives.
//
// An event that arrives after BeginListing decides the state of its object, because the event is either newer than the
// list or followed by one that is. The list decides the state of all other objects. Each part has a "confirmed" bit in
// each row, which is set once an event or the list has decided. Settle finally removes the objects without that bit.

// listing is the state of a reload.
type listing struct {
	unsettled int  // the shards below this number may have confirmed bits; 0 = no listing is open
	probed    int  // NextRequests has visited the shards below this number
	ever      bool // a listing has begun at some time, so some object's tier may only be assumed
	complete  bool // the whole list has arrived
	// vacant has the tenants that the master does not list, and that had no object after the listing began.
	vacant map[string]bool
	// suspects is set if a client has left or fallen silent, so that the objects of unlisted tenants may be gone.
	suspects bool
	// full is set if there was no memory to record a removal. The list may still have the removed object, so it must
	// not add objects any more.
	full             bool
	unknown, refused int // keys of the list that have an unknown form, and that there was no memory for
}

func (l *listing) open() bool            { return l.unsettled > 0 }
func (l *listing) covers(shard int) bool { return shard < l.unsettled }

// BeginListing opens a listing. The caller must call it before it requests the master's state and list, and after
// Settle has finished the previous listing.
func (inv *Inventory) BeginListing() {
	inv.listing = listing{unsettled: numShards, ever: true}
	for _, l := range inv.layouts {
		l.recounted = 0
		l.lacksKeys = false
	}
}

// confirmRemoval records that an event has removed an object during a listing, so that an older list does not add the
// object again. p is nil if the object's part has no column.
func (inv *Inventory) confirmRemoval(s *shard, key uint64, p *part) {
	if p == nil {
		return
	}
	if r := inv.table.writable(s, key, inv.columns.width()); r != nil {
		r.set(p.confirmed)
	} else {
		inv.listing.full = true
	}
}

// List applies a piece of the master's list, which must consist of whole lines. It returns the number of objects that
// it had no memory for.
func (inv *Inventory) List(lines []byte, now time.Time) (refused int) {
	for line := range bytes.Lines(lines) {
		key := bytes.TrimRight(line, "\r\n")
		if len(key) == 0 {
			continue
		}
		switch o := inv.Identify(DefaultTenant, key); {
		case o.Verdict == Unknown:
			inv.listing.unknown++
			inv.NoteUnknown(key, 1, now)
		case o.Verdict == Refused, o.Verdict == Known && !inv.listObject(o):
			refused++
			inv.NoteRefused(now)
		}
	}
	inv.listing.refused += refused
	return refused
}

// listObject applies one key of the list, unless an event has already decided its object. The list names no tiers, so a
// known object keeps its tier, and a new one is assumed to be in host memory. The result is false if the object may be
// the model's, and there is no memory for it.
func (inv *Inventory) listObject(o Object) bool {
	var held indexer.TierMask
	if p := o.stem.part; p != nil {
		r := inv.find(o.Hash)
		if r.has(p.confirmed) {
			return true
		}
		held = p.held(r)
	}
	tier := indexer.Host
	if held != 0 {
		for tier = 0; !held.Has(tier); tier++ {
		}
	} else if inv.listing.full && inv.tracks(o.stem) {
		return !o.Fits()
	}
	_, ok := inv.Store(o, tier)
	return ok
}

// Losses says what may have happened without an event since the previous list.
type Losses struct {
	Batches   bool // batches were missed, or were published before the subscription began
	Evictions bool
	Clients   bool // clients have left, fallen silent or recovered
}

// EndListing records that the whole list has arrived. state is the master's state from before the list, and probeErr is
// the result of Master.Probe. The caller must then call Settle, as it must after an incomplete list.
func (inv *Inventory) EndListing(state State, losses Losses, probeErr error) {
	l := &inv.listing
	l.complete = true
	l.suspects = losses.Clients
	l.vacant = map[string]bool{}
	inv.hidden = state.Silent > 0
	inv.probeErr = probeErr
	inv.problems.unknown = l.unknown
	inv.problems.refused = l.refused
	doubt := func(tenant string) {
		if losses.Batches && tenant != DefaultTenant && len(inv.unsure) < maxLayouts {
			inv.unsure[tenant] = true
		}
	}
	for tenant, bytes := range state.Tenants {
		l.vacant[tenant] = bytes == 0
		if state.onlyWarmup(bytes) {
			delete(inv.unsure, tenant)
		} else {
			doubt(tenant)
		}
	}
	for _, layout := range inv.layouts {
		if _, reported := state.Tenants[layout.tenant]; !reported {
			doubt(layout.tenant)
		}
		if l.decides(layout) {
			layout.skipped = layout.recounted
		}
		layout.unprobed = !l.decides(layout) && (probeErr != nil || layout.lacksKeys)
		layout.unsure = layout.unprobed && (layout.unsure || losses != Losses{})
	}
}

// decides reports whether the listing has covered a layout completely, so that the layout's unconfirmed objects are
// gone. That requires the whole list, and a tenant that is listed or is known to be empty.
func (l *listing) decides(of *layout) bool {
	return l.complete && (!of.unlisted() || l.vacant[of.tenant])
}

// Lacks reports whether a new listing would add objects. That is so if objects were skipped under a name that has since
// come to fit the model.
func (inv *Inventory) Lacks() bool {
	return slices.ContainsFunc(inv.layouts, func(l *layout) bool { return l.lacks() && !l.unlisted() })
}

func (l *layout) lacks() bool { return l.fit == fitting && l.skipped > 0 }

// Settle closes a listing in steps of about limit objects, and returns true after the last step. It resets the
// confirmed bits. If the list was complete, it also removes the objects that neither the list nor an event has
// confirmed, and the caller must then run a Review.
func (inv *Inventory) Settle(limit int) (done bool) {
	l := &inv.listing
	for ; l.open() && limit > 0; l.unsettled-- {
		s := &inv.table.shards[l.unsettled-1]
		limit -= s.used * len(inv.parts)
		inv.edit(l.unsettled-1, func(r row) {
			for _, p := range inv.parts {
				switch {
				case !r.has(p.confirmed) && l.decides(p.of):
					p.drop(r, indexer.AllTiers.Mask())
				case p.of.unlisted() && p.held(r) != 0 && l.complete:
					inv.settleUnlisted(p, r)
				}
				r.unset(p.confirmed)
			}
		})
	}
	inv.undecided = inv.undecided || !l.open()
	return !l.open()
}

// settleUnlisted decides on one object of a tenant that the master does not list. If the probes have worked, an object
// that they did not find is removed, or becomes suspect while a client is silent. If they have failed, the object
// becomes suspect after a change of clients; see suspects.go.
func (inv *Inventory) settleUnlisted(p *part, r row) {
	confirmed := r.has(p.confirmed)
	switch {
	case p.of.unprobed:
		if inv.hidden || inv.listing.suspects && !confirmed {
			p.setSuspect(r, true)
		}
	case confirmed:
	case inv.hidden:
		p.setSuspect(r, true)
	default:
		p.drop(r, indexer.AllTiers.Mask())
	}
}
