package ingest

import (
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// lastsUntilClear has the doubts that only a clear can end. They say that scores are too high because of blocks that
// only the index has, and which the engine will therefore never evict.
var lastsUntilClear = catalog.DoubtsOf(catalog.TooHigh) &^ catalog.DoubtAdapterUnproved

// TierCounts has a number of blocks for each tier.
type TierCounts = [indexer.NumTiers]uint64

// OpenDoubts keeps the reasons why the scores of one incarnation may be too low or too high. The zero value has none.
//
// The reasons are a closed list in shard/catalog/doubts.go, and each has a row in docs/guarantees.md. Every stage uses
// SlotWriter.Doubts, on the slot's loop. There are two kinds of cause:
//
//   - A condition that the slot's state shows. Derive it in the stage's ReviewDoubts, which runs on each of the slot's
//     ticks, and pass it to Set whether it holds or not. The doubt then ends with its cause. Skip the call while the
//     state is unknown, as after a failover.
//   - A past event has made some blocks wrong, and the slot cannot tell which. Call Raise with their tiers. The doubt
//     ends when the engine has cleared those tiers or replaced their whole content (see Review), or with Set(d, false).
//     Replacement does not end a doubt about blocks that only the index has, because no eviction removes them.
//
// A stage that applies events without the Interpreter must call NoteStore, NoteEvicted and NoteClear itself.
//
// The slot commits every change to the catalog, as catalog.Rank.Reported, so all nodes have the doubts and they survive
// restarts. catalog.Group.Doubts adds those that the rank's condition implies. A new incarnation has no doubts. A
// successor that continues an incarnation raises the catalog's doubts again.
type OpenDoubts struct {
	used    indexer.TierMask // the tiers that the engine is known to have
	evicted TierCounts       // indexed blocks that the engine has removed
	stated  catalog.Doubts   // the doubts that Set has stated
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

// Set states whether the doubts d hold now. If they do not, they also end where they were raised or inherited.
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

// LacksDeviceBlocks reports whether the engine's device may still hold blocks that the slot has missed or dropped. The
// doubt about uncertain copies does not count, because following further blocks for it would renew it for ever.
func (l *OpenDoubts) LacksDeviceBlocks() bool {
	const losses = catalog.DoubtMissedStores | catalog.DoubtMemoryLimit
	return slices.ContainsFunc(l.raised, func(r raisedDoubt) bool { return r.doubt&losses != 0 && r.tiers.Has(indexer.Device) })
}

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

// Review ends the raised doubts about tiers whose whole content the engine has replaced. held has the blocks that the
// index holds now.
//
// Engines evict the least recently used blocks first. Once the engine has evicted more indexed blocks than the index
// had when the doubt was raised, one of the evicted blocks was stored after that moment. Every block that has not been
// used since is then gone. That order is not strict, so a whole cache's worth of blocks must be evicted too. A missing
// block that is still in use shows as the unknown parent of a store, which raises the doubt again. Until such a store,
// it is an unmarked error (docs/guarantees.md).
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

// review removes the replaced tiers from the doubt. A lower tier starts counting only when the tiers above it are free
// of the doubt, because they may still offload affected blocks into it.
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

// Losses returns the raised doubts that concern only blocks which the index lacks. It omits uncertain copies, which a
// cursor flags separately.
func (l *OpenDoubts) Losses() (losses catalog.Doubts) {
	for i := range l.raised {
		losses |= l.raised[i].doubt
	}
	return losses &^ (lastsUntilClear | catalog.DoubtAdapterUnproved | catalog.DoubtUncertainCopies)
}

// All returns the doubts that hold.
func (l *OpenDoubts) All() catalog.Doubts {
	all := l.stated
	for i := range l.raised {
		all |= l.raised[i].doubt
	}
	return all
}
