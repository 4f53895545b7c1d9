package write

import (
	"math"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/translate"
)

// Limits names the features that a user's translator lacks, and that no adapter can supply.
type Limits struct {
	NoGroups  bool // only the full-attention group is indexed, and no full report is recognized
	NoHealing bool
}

// Adapt completes a translator that was written against an earlier release.
func Adapt(tr translate.Interface) Translator {
	if complete, ok := tr.(Translator); ok {
		return complete
	}
	_, tracksGroups := tr.(cacheTracker)
	_, heals := tr.(restorer)
	missing := substitute{tr}
	return &olderTranslator{
		Interface:      tr,
		inheritor:      or[inheritor](tr, missing),
		cacheTracker:   or[cacheTracker](tr, missing),
		restorer:       or[restorer](tr, missing),
		repeatTracker:  or[repeatTracker](tr, missing),
		adapterTracker: or[adapterTracker](tr, missing),
		retainer:       or[retainer](tr, missing),
		useTracker:     or[useTracker](tr, missing),
		lister:         or[lister](tr, missing),
		expirer:        or[expirer](tr, missing),
		prefetcher:     or[prefetcher](tr, missing),
		closer:         or[closer](tr, missing),
		limits:         Limits{NoGroups: !tracksGroups, NoHealing: !heals},
	}
}

func limitsOf(tr Translator) Limits {
	if older, ok := tr.(*olderTranslator); ok {
		return older.limits
	}
	return Limits{}
}

type olderTranslator struct {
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
	limits Limits
}

// substitute supplies the methods that a translator lacks.
type substitute struct{ tr translate.Interface }

// Sound is false, so that no successor continues the slot.
func (substitute) Sound() bool { return false }

// BeginRetain clears the translator, which leaves nothing to compare.
func (s substitute) BeginRetain() int {
	s.tr.Clear(indexer.AllTiers)
	return 0
}

func (s substitute) Size(func(indexer.PartitionID) bool) uint64 { return s.tr.Stats().Mapped }

func (substitute) Inherit([]translate.Inherited) (int, int, error) { return 0, 0, translate.ErrInherit }

func (substitute) Inheriting() bool                            { return false }
func (substitute) Disinherit()                                 {}
func (substitute) Orphaned() (uint64, bool)                    { return 0, false }
func (substitute) StoreMayBeReport(translate.Store, bool) bool { return false }
func (substitute) Lacks(uint16, []uint64) bool                 { return false }
func (substitute) Economize() translate.Outcome                { return translate.Outcome{} }
func (substitute) Complete() bool                              { return true }
func (substitute) Inheritable() bool                           { return true }
func (substitute) Untracked(uint16) bool                       { return false }
func (substitute) Hybrid() (bool, bool)                        { return false, false }
func (substitute) SetHybrid(bool)                              {}
func (substitute) AddGroup(translate.Group) bool               { return false }
func (substitute) Group(uint16) (translate.Group, bool)        { return translate.Group{}, false }
func (substitute) PlacePieces(uint16, uint64, []uint64)        {}
func (substitute) NoteUse(uint64)                              {}
func (substitute) OrderOfUse() []uint64                        { return nil }
func (substitute) InheritOrderOfUse([]uint64)                  {}
func (substitute) Prefetch(int)                                {}
func (substitute) Close()                                      {}

func (substitute) NoteRepeat(translate.Store) (bool, bool)        { return false, false }
func (substitute) ProveRepeats(translate.Store) translate.Outcome { return translate.Outcome{} }
func (substitute) Supersedes(translate.Store) bool                { return false }
func (substitute) AdapterBlocks(string) (_, _ []uint64)           { return nil, nil }
func (substitute) Discard([]uint64) translate.Outcome             { return translate.Outcome{} }

func (substitute) RecentlyUsed(indexer.Tier, int, func(uint64) bool) []uint64 { return nil }

func (substitute) Expire(indexer.Tier, int, func(indexer.PartitionID) bool) translate.Outcome {
	return translate.Outcome{}
}

// InheritedPosition is never reached, so that only the translator itself ends its replay.
func (substitute) InheritedPosition() uint64 { return math.MaxUint64 }

func (substitute) StoreGroup(uint16, indexer.Tier, []uint64, translate.Counting) translate.Outcome {
	return translate.Outcome{}
}

func (substitute) RemoveGroup(uint16, indexer.Tier, []uint64) translate.Outcome {
	return translate.Outcome{}
}

func (substitute) Restore(translate.Chain, func(uint64) indexer.TierMask) translate.Outcome {
	return translate.Outcome{}
}

func (substitute) Retain(int, int, func(uint64, indexer.TierMask) indexer.TierMask) (int, int, translate.Outcome) {
	return 0, 0, translate.Outcome{}
}

// or is adapt.Or. This package cannot import that one, which depends on the transport.
func or[T any](tr translate.Interface, missing T) T {
	if own, ok := tr.(T); ok {
		return own
	}
	return missing
}
