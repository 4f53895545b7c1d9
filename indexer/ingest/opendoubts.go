package ingest

import (
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// lastsUntilClear has the doubts that scores are too high because of blocks which no eviction removes.
var lastsUntilClear = catalog.DoubtsOf(catalog.TooHigh) &^ catalog.DoubtAdapterUnproved

// TierCounts has a number of blocks for each tier.
type TierCounts = [indexer.NumTiers]uint64

// OpenDoubts keeps the reasons why the scores of one incarnation may be too low or too high. The zero value has none.
//
// The reasons are a closed list in shard/catalog/doubts.go, and each has a row in docs/guarantees.md. Every stage
// reaches the ledger as SlotWriter.Doubts, on the slot's loop. There are two kinds of cause:
//
//   - A condition that the slot's state shows. Derive it in the stage's ReviewDoubts, which runs on each of the slot's
//     ticks, and pass it to Set whether it holds or not. The doubt then ends with its cause. Skip the call while the
//     state is unknown, as after a failover.
//   - A past event that has left blocks wrong, and cannot tell which. Call Raise with their tiers. The doubt ends
//     when the engine has cleared those tiers or replaced their whole content (see Review), or with Set(d, false).
//     Replacement does not end a doubt about blocks that only the index has, because no eviction removes them.
//
// A stage that applies events without the Interpreter must call NoteStore, NoteEvicted and NoteClear itself.
//
// The slot commits every change to the catalog (cluster/stream/doubts.go), where it is catalog.Rank.Reported. All nodes
// therefore have it, and it survives restarts. catalog.Group.Doubts adds what the rank's condition implies. A new
// incarnation has an empty ledger. A successor that continues an incarnation raises the catalog's doubts in its own.
type OpenDoubts struct {
	used    indexer.TierMask // the tiers that the engine is known to have
	evicted TierCounts       // indexed blocks that the engine has removed
	stated  catalog.Doubts   // by Set
	raised  []raisedDoubt    // at most one for each reason
}

// raisedDoubt is a doubt that waits for the engine to replace its cache.
type raisedDoubt struct {
	doubt catalog.Doubts
	tiers indexer.TierMask // that may still have affected blocks
	fresh indexer.TierMask // raised since the latest Review
	// OpenDoubts.evicted and the indexed blocks, at the first Review after the tier was last raised.
	evicted, held TierCounts
}

// Set states whether doubts hold now. If they do not, that also ends those that were raised or inherited.
func (l *OpenDoubts) Set(d catalog.Doubts, holds bool) {
	if holds {
		l.stated |= d
		return
	}
	l.stated &^= d
	l.raised = slices.DeleteFunc(l.raised, func(r raisedDoubt) bool { return r.doubt&d != 0 })
}

// Withdraw ends doubts that Set has stated, but not those that were raised or inherited.
func (l *OpenDoubts) Withdraw(d catalog.Doubts) { l.stated &^= d }

// Raise begins or renews doubts about the blocks that the engine now has in some tiers.
func (l *OpenDoubts) Raise(d catalog.Doubts, tiers indexer.TierMask) {
	for one := range d.Each {
		i := slices.IndexFunc(l.raised, func(r raisedDoubt) bool { return r.doubt == one })
		if i < 0 {
			i = len(l.raised)
			l.raised = append(l.raised, raisedDoubt{doubt: one})
		}
		l.raised[i].tiers |= tiers
		l.raised[i].fresh |= tiers
	}
}

// Has reports whether any of the doubts holds.
func (l *OpenDoubts) Has(d catalog.Doubts) bool { return l.All()&d != 0 }

// Tiers returns the tiers that the engine is known to have.
func (l *OpenDoubts) Tiers() indexer.TierMask { return l.used }

// NoteStore records that the engine has a tier.
func (l *OpenDoubts) NoteStore(tier indexer.Tier) { l.used |= tier.Mask() }

// NoteEvicted counts indexed blocks that the engine has removed from a tier.
func (l *OpenDoubts) NoteEvicted(tier indexer.Tier, blocks uint64) { l.evicted[tier] += blocks }

// NoteClear ends the raised doubts about tiers whose content is known again, because they were cleared or listed.
func (l *OpenDoubts) NoteClear(tiers indexer.TierMask) {
	for i := range l.raised {
		l.raised[i].tiers &^= tiers
	}
	l.raised = slices.DeleteFunc(l.raised, func(r raisedDoubt) bool { return r.tiers == 0 })
}

// Review ends the raised doubts whose tiers the engine has replaced. held is what the index has now.
//
// Engines evict the least recently used blocks first. Once more indexed blocks are evicted than the index had at the
// event, one of them was stored after it, so every block that has not been used since is gone. A whole cache's
// worth must be evicted too, because that order is not strict. A block that is still in use shows as the unknown
// parent of a store, which raises the doubt again.
func (l *OpenDoubts) Review(held TierCounts) {
	for tier := range indexer.Tier(indexer.NumTiers) {
		if held[tier] > 0 {
			l.NoteStore(tier)
		}
	}
	for i := range l.raised {
		if r := &l.raised[i]; r.doubt&lastsUntilClear == 0 {
			r.review(l, &held)
		}
	}
	l.raised = slices.DeleteFunc(l.raised, func(r raisedDoubt) bool { return r.tiers == 0 })
}

func (r *raisedDoubt) review(l *OpenDoubts, held *TierCounts) {
	replaced := false
	inflow := false // an upper tier may still offload affected blocks
	for tier := range indexer.Tier(indexer.NumTiers) {
		evicted := l.evicted[tier] - r.evicted[tier]
		switch {
		case r.fresh.Has(tier) || inflow:
			r.evicted[tier] = l.evicted[tier]
			r.held[tier] = held[tier]
		case r.tiers.Has(tier) && evicted > r.held[tier] && evicted >= held[tier]:
			r.tiers &^= tier.Mask()
			replaced = true
		}
		inflow = inflow || (r.tiers & l.used).Has(tier)
	}
	r.fresh = 0
	if replaced { // a tier that has had no store in that time does not exist
		r.tiers &= l.used
	}
}

// Losses returns the raised doubts that concern only blocks which the index lacks.
func (l *OpenDoubts) Losses() (losses catalog.Doubts) {
	for i := range l.raised {
		losses |= l.raised[i].doubt
	}
	return losses &^ (lastsUntilClear | catalog.DoubtAdapterUnproved)
}

// All returns the doubts that hold.
func (l *OpenDoubts) All() catalog.Doubts {
	all := l.stated
	for i := range l.raised {
		all |= l.raised[i].doubt
	}
	return all
}
