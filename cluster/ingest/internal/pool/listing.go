package pool

import (
	"bytes"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
)

// The master lists its keys as of no particular batch, and its events continue to apply meanwhile. An event that arrives
// after BeginListing decides its object's state: it is either newer than the list, or followed by one that is. The list
// decides the state of all other objects. Each part has a bit that says which of the two has happened.

// listing is the state of a reload.
type listing struct {
	unsettled int  // the shards below this number may have confirmed bits; 0 = no listing is open
	ever      bool // some object's tier is only assumed
	complete  bool // the whole list has arrived
	// doubted means that objects which the master does not list, those of other tenants, may be gone.
	doubted bool
	// full means that a removal could not be recorded, so the list must not add objects.
	full             bool
	unknown, refused int // keys in the list
}

func (l *listing) open() bool            { return l.unsettled > 0 }
func (l *listing) covers(shard int) bool { return shard < l.unsettled }

// BeginListing must precede the request for the list, and follow the previous listing's Settle. doubted is true if
// events may have been lost.
func (inv *Inventory) BeginListing(doubted bool) {
	inv.listing = listing{unsettled: numShards, ever: true, doubted: doubted}
}

func (inv *Inventory) confirmRemoval(s *shard, key uint64, p *part) {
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
		switch o := inv.Identify(defaultTenant, key); {
		case o.Verdict == Unknown:
			inv.listing.unknown++
			inv.NoteUnknown(key, 1, now)
		case o.Verdict == Refused, o.Verdict == Tracked && !inv.listObject(o):
			refused++
			inv.NoteRefused(now)
		}
	}
	inv.listing.refused += refused
	return refused
}

func (inv *Inventory) listObject(o Object) bool {
	p := o.part
	r := inv.find(o.Hash)
	if r.has(p.confirmed) {
		return true
	}
	tier := indexer.Host
	if held := p.held(r); held != 0 {
		for tier = 0; !held.Has(tier); tier++ {
		}
	} else if inv.listing.full {
		return false
	}
	_, ok := inv.Store(o, tier)
	return ok
}

// EndListing records whether the whole list has arrived. Settle must follow.
func (inv *Inventory) EndListing(complete bool) {
	l := &inv.listing
	l.complete = complete
	if complete {
		inv.problems.unknown = l.unknown
		inv.problems.refused = l.refused
	}
}

// Settle visits about limit objects. If the list was complete, it removes those that neither the list nor an event
// has confirmed. It returns true once it has visited all. A Review must follow a complete list.
func (inv *Inventory) Settle(limit int) (done bool) {
	l := &inv.listing
	for ; l.open() && limit > 0; l.unsettled-- {
		s := &inv.table.shards[l.unsettled-1]
		limit -= s.used * len(inv.parts)
		inv.table.edit(s, func(r row) {
			for _, p := range inv.parts {
				listed := p.of.name.tenant == ""
				if l.complete && (listed || l.doubted) && !r.has(p.confirmed) {
					p.drop(r, indexer.AllTiers.Mask())
				}
				r.unset(p.confirmed)
			}
		})
	}
	return !l.open()
}
