package pool

import (
	"bytes"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
)

// The master lists its keys as of no particular batch, and its events continue to apply meanwhile. An event that arrives
// after BeginListing decides its object's state: it is either newer than the list, or followed by one that is. The list
// decides the state of all other objects. Each part has a bit that says which of the two has happened.

// listing is the state of a reload.
type listing struct {
	unsettled int  // the shards below this number may have confirmed bits; 0 = no listing is open
	probed    int  // the shards below this number have been asked about
	ever      bool // some object's tier is only assumed
	complete  bool // the whole list has arrived
	// vacant has the tenants that the master does not list, and that had no object after the listing began.
	vacant map[string]bool
	// suspects means that the other objects of such tenants may have left with a client.
	suspects bool
	// full means that a removal could not be recorded, so the list must not add objects.
	full             bool
	unknown, refused int // keys in the list
}

func (l *listing) open() bool            { return l.unsettled > 0 }
func (l *listing) covers(shard int) bool { return shard < l.unsettled }

// BeginListing must precede the requests for the master's state and list, and follow the previous listing's Settle.
func (inv *Inventory) BeginListing() {
	inv.listing = listing{unsettled: numShards, ever: true}
	for _, l := range inv.layouts {
		l.recounted = 0
		l.lacksKeys = false
	}
}

// confirmRemoval keeps the list from adding an object. p is nil if it has no column.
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

// List applies whole lines of the list. It returns the number of objects that it had no memory for.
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
	Batches   bool // were missed, or preceded the subscription
	Evictions bool
	Clients   bool // have left, fallen silent or recovered
}

// EndListing records that the whole list has arrived. state preceded it, and probeErr is the result of Master.Probe.
// Settle must follow, also after an incomplete list.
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

// decides reports whether a layout has only the objects that the list or an event has confirmed.
func (l *listing) decides(of *layout) bool {
	return l.complete && (!of.unlisted() || l.vacant[of.tenant])
}

// Lacks reports whether a list would add objects that were skipped while their name did not fit.
func (inv *Inventory) Lacks() bool {
	return slices.ContainsFunc(inv.layouts, func(l *layout) bool { return l.lacks() && !l.unlisted() })
}

func (l *layout) lacks() bool { return l.fit == fitting && l.skipped > 0 }

// Settle visits about limit objects. If the list was complete, it removes those that neither the list nor an event
// has confirmed. It returns true once it has visited all. A Review must follow a complete list.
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
