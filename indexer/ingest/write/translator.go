package write

import (
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/translate"
)

// Translator has every method of *translate.Translator that ingest calls. Its parts are what a user's
// translator may lack; see Adapt.
type Translator interface {
	translate.Interface
	inheritor
	cacheTracker
	restorer
	repeatTracker
	adapterTracker
	retainer
	useTracker
	lister
	expirer
	prefetcher
	closer
}

var _ Translator = (*translate.Translator)(nil)

// inheritor continues a slot that another node wrote; see translate.Heir.
type inheritor interface {
	Inherit(parts []translate.Inherited) (blocks, loose int, err error)
	Inheriting() bool
	Disinherit()
	Orphaned() (batch uint64, ok bool)
	Sound() bool
}

// cacheTracker follows an engine's cache groups and full reports, and knows how complete it is.
type cacheTracker interface {
	StoreMayBeReport(root translate.Store, missed bool) bool
	Lacks(id uint16, engines []uint64) bool
	Size(in func(indexer.PartitionID) bool) uint64
	Economize() translate.Outcome
	InheritedPosition() uint64
	Complete() bool
	Inheritable() bool
	Untracked(id uint16) bool
	Hybrid() (hybrid, pathOnly bool)
	SetHybrid(pathOnly bool)
	AddGroup(translate.Group) bool
	Group(id uint16) (translate.Group, bool)
	StoreGroup(id uint16, tier indexer.Tier, engines []uint64, count translate.Counting) translate.Outcome
	PlacePieces(id uint16, parent uint64, engines []uint64)
	RemoveGroup(id uint16, tier indexer.Tier, engines []uint64) translate.Outcome
}

// restorer heals blocks whose stores were missed.
type restorer interface {
	Restore(translate.Chain, func(uint64) indexer.TierMask) translate.Outcome
}

// repeatTracker restores blocks of which the engine proves to hold a copy that was not counted.
type repeatTracker interface {
	NoteRepeat(root translate.Store) (repeated, kept bool)
	ProveRepeats(translate.Store) translate.Outcome
}

// adapterTracker finds and drops the blocks of an adapter that was loaded anew.
type adapterTracker interface {
	Supersedes(root translate.Store) bool
	AdapterBlocks(lora string) (engines, roots []uint64)
	Discard(engines []uint64) translate.Outcome
}

// retainer compares its blocks with a worker's dump.
type retainer interface {
	BeginRetain() int
	Retain(left, limit int, keep func(uint64, indexer.TierMask) indexer.TierMask) (int, int, translate.Outcome)
}

// useTracker learns of uses that events do not show.
type useTracker interface {
	NoteUse(engine uint64)
	OrderOfUse() []uint64
	InheritOrderOfUse(order []uint64)
}

// lister names the blocks that may be the parent of an LMCache chunk.
type lister interface {
	RecentlyUsed(tier indexer.Tier, limit int, keep func(engine uint64) bool) []uint64
}

// expirer removes blocks whose removals the engine never announces.
type expirer interface {
	Expire(tier indexer.Tier, n int, in func(indexer.PartitionID) bool) translate.Outcome
}

type prefetcher interface{ Prefetch(stage int) }

type closer interface{ Close() }
