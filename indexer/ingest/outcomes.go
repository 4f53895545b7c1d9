package ingest

import (
	"errors"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/translate"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// This file records what became of an event: the rank's counters, the doubts that follow from stores that could not be
// indexed, and each tier's share of such stores.

// countStore counts the outcome of a store of the indexed group. If cause says that the store was unusable, the store's
// tier is put in doubt.
func (sl *Interpreter) countStore(ev *event.Event, cause DropCause, out *translate.Outcome, now time.Time) {
	if out.Trimmed > 0 && out.Stored+out.Claimed+out.Orphaned == 0 {
		sl.N.DuplicateStores++
	}
	if cause == Usable {
		sl.usage.use(ev.Tier, now)
	} else {
		sl.dropStores(ev.Tier, 1, cause, now)
	}
	sl.count(event.Stored, *out)
}

// whyUnusable returns the reason why a store of the given number of blocks was not indexed, or Usable. Uncredited
// blocks alone make a store unusable only if they are more than half of it.
func (sl *Interpreter) whyUnusable(ev *event.Event, blocks int, out *translate.Outcome) DropCause {
	lower := ev.Tier != indexer.Device
	switch {
	case out.Orphaned > 0 && out.OrphansLost > 0:
		return DropUnknownParent
	case lower && blocks > 0 && out.Unknown == blocks && sl.knowsAllHashes():
		return DropUnknownHashes
	case out.Err == nil && 2*out.Uncredited <= blocks:
		return Usable
	case errors.Is(out.Err, translate.ErrRefused): // the status reports the refusal already
		return Usable
	case ev.Tier > indexer.Host && sl.groups.hybrid: // hybrid models are not scored there
		return Usable
	case lower && out.Err == nil:
		return DropUnknownNamespace
	}
	return DropContradiction
}

// knowsAllHashes reports whether the slot has blocks and has missed no store. A hash that is unknown then cannot be
// blamed on a loss or a late join.
func (sl *Interpreter) knowsAllHashes() bool {
	recovering := !sl.Complete() || sl.Heal.Active() || sl.Inheriting()
	return !recovering && sl.Tr.Stats().Mapped > 0
}

// dropStores counts stores that were not indexed, and raises a doubt about their tier. The doubt is "unusable stores"
// unless a known gap in the index explains the failure, in which case the doubt about that gap is renewed.
func (sl *Interpreter) dropStores(tier indexer.Tier, stores uint32, cause DropCause, now time.Time) {
	sl.usage.drop(tier, stores, cause, now)
	d := catalog.DoubtUnusableStores
	switch gaps := sl.Doubts.All() & (catalog.DoubtMemoryLimit | catalog.DoubtMissedStores); {
	case cause == DropUnknownParent && gaps != 0: // dropped or missed blocks explain the missing parent
		d = gaps
	case sl.Doubts.Has(catalog.DoubtHoles): // a loose block takes no children
		d = catalog.DoubtMissedStores
	}
	sl.Doubts.Raise(d, tier.Mask())
}

// skipCauses has the reasons for which the decoder skips the stores in event.Batch.LostStores.
var skipCauses = [event.NumSkipReasons]DropCause{
	event.SkipMalformed:  DropMalformed,
	event.SkipTokenCount: DropTokenCount,
	event.SkipMedium:     DropUnknownMedium,
	event.SkipForeign:    DropUnknownBackend,
}

// NoteSkipped counts the stores of a batch that the decoder has skipped, under the batch's most frequent reason.
func (sl *Interpreter) NoteSkipped(b *event.Batch, now time.Time) {
	cause := DropMalformed
	most := uint32(0)
	for reason, n := range b.Skipped {
		if n > most && skipCauses[reason] != Usable {
			cause = skipCauses[reason]
			most = n
		}
	}
	for tier, n := range b.LostStores {
		if n > 0 {
			sl.dropStores(indexer.Tier(tier), n, cause, now)
		}
	}
}

// countRemoval counts the outcome of a removal that has one hash for each block. A merged removal counts as one event
// for each hash, as the engine sent them.
func (sl *Interpreter) countRemoval(ev *event.Event, out translate.Outcome) {
	if !ev.Merged {
		sl.count(event.Removed, out)
		return
	}
	sl.countBlocks(&out)
	results := &sl.N.Events[event.Removed]
	results[ResultUnknownBlock] += uint64(out.Unknown)
	results[ResultApplied] += uint64(len(ev.Hashes) - out.Unknown)
}

// countEvicted counts the indexed blocks that a removal has dropped. The count shows when the engine has replaced a
// tier's whole content, which ends the doubts about that tier.
func (sl *Interpreter) countEvicted(tier indexer.Tier, blocks uint64) {
	sl.Doubts.NoteEvicted(tier, blocks)
	if tier == indexer.Device {
		sl.copies.evicted += blocks
	}
}

// count adds the translator's outcome for one event to the slot's counters.
func (sl *Interpreter) count(kind event.Kind, out translate.Outcome) {
	sl.countBlocks(&out)
	n := &sl.N
	r := ResultApplied
	switch {
	case errors.Is(out.Err, translate.ErrRefused):
		r = ResultRefused
	case out.Err != nil:
		r = ResultRejected
	case out.Orphaned > 0:
		r = ResultOrphaned
	case kind == event.Removed && out.Dropped == 0 && out.Unknown > 0:
		r = ResultUnknownBlock
	}
	n.Events[kind][r]++
	if out.Refusal { // the status reports the refusal until the incarnation ends
		n.Clears[CauseRefused]++
		sl.Doubts.Set(catalog.DoubtUnusableStores, true)
		sl.Scratch.found.Cleared = append(sl.Scratch.found.Cleared, out.Err.Error())
	}
	if out.Err != nil {
		sl.Scratch.found.Error = out.Err.Error()
	}
}

// countBlocks adds the numbers of blocks in an outcome to the slot's counters.
func (sl *Interpreter) countBlocks(out *translate.Outcome) {
	n := &sl.N
	n.Stored += uint64(out.Stored)
	n.Claimed += uint64(out.Claimed)
	n.Trimmed += uint64(out.Trimmed)
	n.Attached += uint64(out.Attached)
	n.Orphaned += uint64(out.Orphaned)
	n.Dropped += uint64(out.Dropped)
	n.Unknown += uint64(out.Unknown)
	n.Uncredited += uint64(out.Uncredited)
	n.OrphansLost += uint64(out.OrphansLost)
	n.Shed += uint64(out.Shed)
	if out.Uncertain+out.Copies > 0 {
		sl.noteCopies(out)
	}
}

// DropCause is the reason why a store was not indexed.
type DropCause uint8

// The causes. The first four after Usable are those of skipped events.
const (
	Usable DropCause = iota
	DropMalformed
	DropTokenCount
	DropUnknownMedium
	DropUnknownBackend
	DropWrongSize
	DropContradiction
	DropUnknownNamespace // a lower tier omits the salt or adapter that the device has named
	DropUnknownParent
	DropUnknownHashes // a lower tier sends no tokens, and the device has not stored its hashes
)

const (
	// MinDropped is the number of dropped stores below which a majority proves nothing.
	MinDropped = 3
	// usageWindow is the number of stores at which a tier's counts are halved.
	usageWindow = 1 << 10
	// usageRecovery is the time without a drop after which a usable store shows that the cause has ended.
	usageRecovery = time.Minute
)

// usage counts the recent stores of each tier, because a connector's stores can all be unusable while the device's
// outnumber them. Stores that the index does not need, such as those of other cache groups, are not counted.
// Orphans count as usable while they can wait for healing.
type usage struct {
	stores [indexer.NumTiers]uint32
	drops  *[indexer.NumTiers]Drops // nil until the first one
}

// Drops describes the dropped stores among the recent ones of a tier.
type Drops struct {
	Count uint32
	Cause DropCause // the cause of the latest dropped store
	At    time.Time // the time of that store
}

// use counts a store that was indexed. If the tier has dropped none for usageRecovery, its earlier drops are forgotten.
func (u *usage) use(tier indexer.Tier, now time.Time) {
	if u.drops != nil && u.drops[tier].Count > 0 && now.Sub(u.drops[tier].At) > usageRecovery {
		u.drops[tier] = Drops{}
		u.stores[tier] = 0
	}
	u.add(tier, 1)
}

// drop counts stores that were not indexed.
func (u *usage) drop(tier indexer.Tier, stores uint32, cause DropCause, now time.Time) {
	if u.drops == nil {
		u.drops = new([indexer.NumTiers]Drops)
	}
	u.drops[tier] = Drops{Count: u.drops[tier].Count + stores, Cause: cause, At: now}
	u.add(tier, stores)
}

func (u *usage) add(tier indexer.Tier, stores uint32) {
	u.stores[tier] += stores
	for u.stores[tier] >= usageWindow {
		u.stores[tier] /= 2
		if u.drops != nil {
			u.drops[tier].Count /= 2
		}
	}
}

// MostlyDropped reports whether most of a tier's recent stores were not indexed. If so, it returns those drops and
// their share in percent.
func (sl *Interpreter) MostlyDropped(tier indexer.Tier) (d Drops, percent uint32, ok bool) {
	u := &sl.usage
	if u.drops == nil {
		return Drops{}, 0, false
	}
	d = u.drops[tier]
	if d.Count < MinDropped || 2*d.Count <= u.stores[tier] {
		return Drops{}, 0, false
	}
	return d, 100 * d.Count / u.stores[tier], true
}
