package pool

import (
	"bytes"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
)

// Config is what a registration says about a pool.
type Config struct {
	Model   string // the served name
	KeyName string // the model's name in the keys; "" = learned
	Parts   int    // of a block; 0 = learned
	Room    *Room
	// Displaces lets a new block take the row of an arbitrary one when the Room is full. Without a listing, evicted
	// objects may never be removed.
	Displaces bool
}

// Inventory has the objects of one model in a pool.
type Inventory struct {
	cfg     Config
	fleet   Fleet
	table   *table
	columns columns

	names      []*name
	layouts    int
	parts      []*part               // of all layouts
	stems      map[string]parsedStem // see partOf
	scratch    []byte
	sawSpelled bool // see name.spelled

	// decide sets these.
	chosen, undecided []*name
	rivals            []*name   // of the sets with several candidates
	counted           [][]*part // a block is loadable if it has all the parts of one element
	changed           bool      // counted has changed since the latest complete Review

	reviewed int // shards; numShards = no Review is due
	listing  listing
	problems problems
}

// NewInventory returns an empty inventory. Only Clear frees its memory.
func NewInventory(cfg Config) *Inventory {
	return &Inventory{cfg: cfg, table: newTable(cfg.Room), stems: map[string]parsedStem{}, reviewed: numShards}
}

// Object is one object of the pool.
type Object struct {
	Hash    uint64
	Verdict Verdict
	part    *part // nil unless the verdict is Tracked
}

// Bare reports whether the object's key is only a hash.
func (o Object) Bare() bool { return o.part != nil && o.part.of.name.bare() }

// Identify reads an object's key.
func (inv *Inventory) Identify(tenant string, key []byte) Object {
	hash, s := cutDigest(key)
	if s.family == 0 && bytes.Contains(key, []byte(warmupKey)) {
		return Object{Verdict: Ignored}
	}
	parsed := inv.partOf(tenant, s)
	if parsed.part != nil && parsed.part.of.name.foreign && parsed.part.held(inv.find(hash)) == 0 {
		return Object{Verdict: Ignored} // those that were tracked before leave with their removals
	}
	return Object{Hash: hash, Verdict: parsed.verdict, part: parsed.part}
}

// Bare returns the object that an event names only by its hash.
func (inv *Inventory) Bare(tenant string, hash uint64) Object {
	parsed := inv.partOf(tenant, stem{family: Plain})
	return Object{Hash: hash, Verdict: parsed.verdict, part: parsed.part}
}

func (inv *Inventory) find(hash uint64) row {
	number, key := inv.table.locate(hash)
	return inv.table.shards[number].find(key)
}

// Tiers returns the tiers from which an engine could load a block.
func (inv *Inventory) Tiers(hash uint64) indexer.TierMask { return inv.tiersOf(inv.find(hash)) }

func (inv *Inventory) tiersOf(r row) (tiers indexer.TierMask) {
	for _, parts := range inv.counted {
		tiers |= loadable(parts, r)
	}
	return tiers
}

// Change has the tiers from which a block was loadable before an event, and those after it.
type Change struct {
	Before, After indexer.TierMask
	Displaced     bool // another block was forgotten for it
}

func (s *shard) count(c Change) Change {
	switch {
	case c.Before == 0 && c.After != 0:
		s.loadable++
	case c.Before != 0 && c.After == 0:
		s.loadable--
	}
	return c
}

// Store adds an object to a tier. It returns false if the object is not Tracked, or there is no memory for it.
func (inv *Inventory) Store(o Object, tier indexer.Tier) (Change, bool) {
	p := o.part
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
	displaced := r == nil && inv.cfg.Displaces && s.used > 0 && s.width == inv.columns.width()
	if displaced {
		inv.forgetNeighbor(s, key)
		r = inv.table.writable(s, key, s.width)
	}
	if r == nil {
		return Change{}, false
	}
	before := inv.tiersOf(r)
	p.add(r, tier)
	if inv.listing.covers(number) {
		r.set(p.confirmed)
	}
	return s.count(Change{before, inv.tiersOf(r), displaced}), true
}

// forgetNeighbor erases the row that is nearest to a key's place.
func (inv *Inventory) forgetNeighbor(s *shard, key uint64) {
	slot := s.home(key)
	for s.keys[slot] == 0 {
		slot = s.next(slot)
	}
	r := s.row(slot)
	s.count(Change{Before: inv.tiersOf(r)})
	for _, p := range inv.parts {
		p.drop(r, indexer.AllTiers.Mask())
	}
	inv.table.remove(s, s.keys[slot])
}

// Remove removes a Tracked object from a tier.
func (inv *Inventory) Remove(o Object, tier indexer.Tier) Change {
	p := o.part
	number, key := inv.table.locate(o.Hash)
	s := &inv.table.shards[number]
	if inv.listing.covers(number) {
		inv.confirmRemoval(s, key, p)
	}
	r := s.find(key)
	if r == nil {
		return Change{}
	}
	before := inv.tiersOf(r)
	if inv.listing.ever && !p.held(r).Has(tier) { // a listing has no tiers, so the object was elsewhere than assumed
		tier = indexer.AllTiers
	}
	p.drop(r, tier.Mask())
	c := s.count(Change{Before: before, After: inv.tiersOf(r)})
	if r.empty() {
		inv.table.erase(s, key)
	}
	return c
}

// Clear removes all objects from a tier, or from all. Their names and parts are remembered. An open listing must end.
func (inv *Inventory) Clear(tier indexer.Tier) {
	inTier, elsewhere := 0, 0
	for _, p := range inv.parts {
		for t, n := range p.objects {
			if tier.Mask().Has(indexer.Tier(t)) {
				inTier += n
			} else {
				elsewhere += n
			}
		}
	}
	if elsewhere == 0 {
		if inv.table.bytes > 0 {
			inv.table.reset()
		}
		for _, p := range inv.parts {
			clear(p.objects[:])
		}
		inv.problems.clear()
		clear(inv.stems) // so that other models' names are noted again
		return
	}
	for i := 0; inTier > 0 && i < numShards; i++ {
		inv.table.edit(&inv.table.shards[i], func(r row) {
			for _, p := range inv.parts {
				p.drop(r, tier.Mask())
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

// Review calls visit for further blocks, with their tiers, until it returns false for one of a shard.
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
func (inv *Inventory) Bytes() uint64 { return uint64(inv.table.bytes) }

// Tick lets what the inventory has learned, and its warnings, expire.
func (inv *Inventory) Tick(now time.Time) {
	if !inv.listing.open() { // the rows may have bits of an empty layout
		inv.forgetEmpty(now)
	}
	inv.watchParts(now)
	if len(inv.undecided) == 0 {
		inv.problems.decidedAt = now
	}
}
