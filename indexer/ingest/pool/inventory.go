package pool

import (
	"bytes"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
)

// decideEvery is the interval at which the choice follows the objects of the engines' blocks. A decision looks up every
// sampled block in every layout, which is too much for each batch. A part's first object does not wait for it.
const decideEvery = time.Second

// Inventory records which objects of a pool may belong to one model, and derives the loadable blocks from them. It has
// a row for each block, with one bit for each part and tier.
type Inventory struct {
	// Unlisted is set if the master's list of keys is not available. The inventory may then never learn of evicted
	// objects, so a new block takes the row of an arbitrary other block when the Headroom is full.
	Unlisted bool

	fleet   Fleet
	ranks   Ranks    // see SetRanks
	samples []sample // oldest first
	table   *table
	digests *table // the whole digests of blocks with unlisted objects (probe.go); it has the same seed as table
	columns columns

	layouts []*layout
	parts   []*part                // of all layouts
	stems   map[string]*parsedStem // see parse
	scratch []byte

	choice    choice
	undecided bool      // Decide has work
	decidedAt time.Time // when Tick last made the choice
	changed   bool      // choice.counted has changed since the latest complete Review
	reviewed  int       // the number of shards reviewed; numShards = no Review is due

	listing  listing
	unsure   map[string]bool // tenants that the master does not list, and whose stores may have been missed
	probeErr error           // why the latest listing could not probe; nil = it could
	hidden   bool            // the master hides a silent client's objects, and engines cannot replace them
	problems problems
}

// NewInventory returns an empty inventory. Only Clear frees its memory.
func NewInventory(headroom *Headroom) *Inventory {
	blocks := newTable(headroom)
	return &Inventory{
		table:    blocks,
		digests:  &table{headroom: headroom, seed: blocks.seed},
		stems:    map[string]*parsedStem{},
		unsure:   map[string]bool{},
		reviewed: numShards,
	}
}

// Object is one object of the pool. It is valid until the next call of Identify, Bare, Follow or Tick.
type Object struct {
	Hash    uint64
	Verdict Verdict
	stem    *parsedStem

	key                  []byte // the caller's
	digestFrom, digestTo int
}

// Bare reports whether the object's key is only a hash.
func (o Object) Bare() bool { return o.Verdict == Known && o.stem.of.bare() }

// Fits reports whether the object's name may be the model's.
func (o Object) Fits() bool { return o.Verdict == Known && o.stem.of.fit == fitting }

// Identify parses the key of an object that an event or the list names.
func (inv *Inventory) Identify(tenant string, key []byte) Object {
	hash, s := cutDigest(key)
	if s.family == 0 && bytes.Contains(key, []byte(warmupKey)) {
		return Object{Verdict: Ignored}
	}
	parsed := inv.parse(tenant, s)
	return Object{Hash: hash, Verdict: parsed.verdict, stem: parsed, key: key, digestFrom: s.from, digestTo: s.to}
}

// Bare returns the object that an event names only by its hash.
func (inv *Inventory) Bare(tenant string, hash uint64) Object {
	parsed := inv.parse(tenant, stem{family: Plain})
	return Object{Hash: hash, Verdict: parsed.verdict, stem: parsed}
}

func (inv *Inventory) find(hash uint64) row {
	number, key := inv.table.locate(hash)
	return inv.table.shards[number].find(key)
}

// Tiers returns the tiers from which an engine could load a block.
func (inv *Inventory) Tiers(hash uint64) indexer.TierMask { return inv.tiersOf(inv.find(hash)) }

func (inv *Inventory) tiersOf(r row) (tiers indexer.TierMask) {
	for _, parts := range inv.choice.counted {
		tiers |= loadable(parts, r)
	}
	return tiers
}

// Change has the tiers from which a block was loadable before an event, and those after it.
type Change struct {
	Before, After indexer.TierMask
	Displaced     bool // another block was forgotten to make space for this one
}

// count updates the shard's number of loadable blocks for a change, and returns the change.
func (s *shard) count(c Change) Change {
	switch {
	case c.Before == 0 && c.After != 0:
		s.loadable++
	case c.Before != 0 && c.After == 0:
		s.loadable--
	}
	return c
}

// Store adds an object to a tier. It returns false if the object may be the model's, and there is no memory for it.
func (inv *Inventory) Store(o Object, tier indexer.Tier) (Change, bool) {
	if o.Verdict != Known {
		return Change{}, o.Verdict == Ignored
	}
	if inv.tracks(o.stem) {
		if c, ok := inv.track(o, tier); ok || o.Fits() {
			return c, ok
		}
	}
	o.stem.of.skipped++
	o.stem.of.recounted++
	return Change{}, true
}

// track sets the bit of an object in its block's row, and adds the part, the column and the row if needed. It returns
// false if there is no space for one of those.
func (inv *Inventory) track(o Object, tier indexer.Tier) (Change, bool) {
	p := inv.admit(o.stem)
	if p == nil {
		return Change{}, false
	}
	if !p.tiers.Has(tier) {
		column, ok := inv.columns.take()
		if !ok {
			return Change{}, false
		}
		p.columns[tier] = column
		p.tiers |= tier.Mask()
	}
	number, key := inv.table.locate(o.Hash)
	s := &inv.table.shards[number]
	r := inv.table.writable(s, key, inv.columns.width())
	mayDisplace := o.Fits() && (inv.Unlisted || p.of.unlisted())
	displaced := r == nil && mayDisplace && s.used > 0 && s.width == inv.columns.width()
	if displaced {
		inv.forgetNeighbor(number, key)
		r = inv.table.writable(s, key, s.width)
	}
	if r == nil {
		return Change{}, false
	}
	before := inv.tiersOf(r)
	inv.undecided = inv.undecided || p.count() == 0
	if !inv.listing.open() { // an engine has stored it, and its other ranks follow
		p.of.vanished = 0
	} else if p.count() == 0 {
		p.of.vanished = max(0, p.of.vanished-1)
	}
	p.add(r, tier)
	if !inv.listing.open() { // a list also has the objects of former engines
		inv.remember(p)
	}
	if p.of.unlisted() {
		inv.keepKey(p, o)
		p.setSuspect(r, false)
	}
	if p.of.unprobed {
		p.of.setSuspect(r, inv.hidden)
	}
	if inv.listing.covers(number) {
		r.set(p.confirmed)
	}
	return s.count(Change{before, inv.tiersOf(r), displaced}), true
}

// forgetNeighbor makes space for a key by erasing the first row at or after the key's home slot.
func (inv *Inventory) forgetNeighbor(number int, key uint64) {
	s := &inv.table.shards[number]
	slot := s.home(key)
	for s.keys[slot] == 0 {
		slot = s.next(slot)
	}
	r := s.row(slot)
	s.count(Change{Before: inv.tiersOf(r)})
	for _, p := range inv.parts {
		p.drop(r, indexer.AllTiers.Mask())
	}
	inv.forgetDigest(number, s.keys[slot])
	inv.table.remove(s, s.keys[slot])
}

// Remove removes a Known object from a tier.
func (inv *Inventory) Remove(o Object, tier indexer.Tier) Change {
	number, key := inv.table.locate(o.Hash)
	s := &inv.table.shards[number]
	if inv.listing.covers(number) && (o.stem.part != nil || inv.tracks(o.stem)) {
		inv.confirmRemoval(s, key, inv.admit(o.stem))
	}
	p := o.stem.part
	r := s.find(key)
	if p == nil || p.held(r) == 0 {
		o.stem.of.skipped = max(0, o.stem.of.skipped-1)
		tiers := inv.tiersOf(r)
		return Change{Before: tiers, After: tiers}
	}
	before := inv.tiersOf(r)
	if inv.listing.ever && !p.held(r).Has(tier) { // the list names no tiers, so the object was in another tier than assumed
		tier = indexer.AllTiers
	}
	p.drop(r, tier.Mask())
	c := s.count(Change{Before: before, After: inv.tiersOf(r)})
	if r.empty() {
		inv.table.erase(s, key)
		inv.forgetDigest(number, key)
	}
	return c
}

// Clear removes all objects from a tier, or from all. No further piece of an open list may be applied.
func (inv *Inventory) Clear(tier indexer.Tier) {
	if tier == indexer.AllTiers {
		inv.listing.unsettled = 0
		inv.hidden = false
	}
	inv.drop(inv.parts, tier.Mask())
	if inv.table.bytes == 0 {
		for _, l := range inv.layouts {
			l.skipped = 0
		}
		inv.problems.clear()
	}
}

// ClearTenant removes all objects of a tenant. It reports whether the slot may have claimed blocks because of those
// objects.
func (inv *Inventory) ClearTenant(tenant string) (counted bool) {
	delete(inv.unsure, tenant)
	var parts []*part
	for _, l := range inv.layouts {
		if l.tenant == tenant {
			l.skipped = 0
			l.unsure = false
			existing := l.existing()
			parts = append(parts, existing...)
			mayCount := inv.changed || l.bare() || slices.Contains(inv.choice.leaders, l)
			counted = counted || len(existing) > 0 && mayCount
		}
	}
	if parts != nil {
		inv.drop(parts, indexer.AllTiers.Mask())
	}
	return counted
}

// drop removes the objects of some parts from some tiers.
func (inv *Inventory) drop(parts []*part, tiers indexer.TierMask) {
	dropped, kept := 0, 0
	for _, p := range inv.parts {
		kept += p.count()
	}
	for _, p := range parts {
		for tier, n := range p.objects {
			if tiers.Has(indexer.Tier(tier)) {
				dropped += n
				kept -= n
			}
		}
	}
	if kept == 0 && !inv.listing.open() {
		if inv.table.bytes > 0 {
			inv.table.reset()
			inv.digests.reset()
		}
		for _, p := range inv.parts {
			clear(p.objects[:])
			p.suspects = 0
		}
		return
	}
	for i := 0; dropped > 0 && i < numShards; i++ {
		inv.edit(i, func(r row) {
			for _, p := range parts {
				p.drop(r, tiers)
			}
		})
		inv.changed = true
		inv.BeginReview()
	}
}

// BeginReview makes all rows due for a Review.
func (inv *Inventory) BeginReview() { inv.reviewed = 0 }

// Reviewing reports whether a Review is due.
func (inv *Inventory) Reviewing() bool { return inv.reviewed < numShards }

// Changed reports whether blocks may have gained or lost tiers that neither a Change nor a Review has reported yet.
func (inv *Inventory) Changed() bool { return inv.changed }

// Review continues a pass over all blocks, so that the caller can bring its claims up to date. It calls visit with each
// block's hash and loadable tiers. Once visit returns false, Review finishes the current shard and returns.
func (inv *Inventory) Review(visit func(hash uint64, tiers indexer.TierMask) bool) {
	for more := true; more && inv.Reviewing(); inv.reviewed++ {
		s := &inv.table.shards[inv.reviewed]
		s.loadable = 0
		for slot, key := range s.keys {
			if key != 0 {
				c := s.count(Change{After: inv.tiersOf(s.row(slot))})
				more = visit(inv.table.hashAt(inv.reviewed, key), c.After) && more
			}
		}
	}
	inv.changed = inv.changed && inv.Reviewing()
}

// Loadable returns the number of blocks that have Tiers. It is exact unless a Review is due.
func (inv *Inventory) Loadable() uint64 {
	n := 0
	for i := range inv.table.shards {
		n += inv.table.shards[i].loadable
	}
	return uint64(max(n, 0))
}

// Bytes returns the memory of the rows.
func (inv *Inventory) Bytes() uint64 { return uint64(inv.table.bytes + inv.digests.bytes) }

// Tick drops the parts and layouts that have no objects, renews the choice every decideEvery, and updates the problems.
func (inv *Inventory) Tick(now time.Time) {
	if !inv.listing.open() {
		inv.forgetEmpty()
	}
	if now.Sub(inv.decidedAt) >= decideEvery {
		inv.decidedAt = now
		inv.undecided = true
	}
	inv.Decide()
	inv.watchProblems(now)
}
