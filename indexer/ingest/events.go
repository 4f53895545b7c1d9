// Package ingest decides what an engine's events mean for the index: which cache group is indexed, what the
// other groups of a hybrid model contribute, how offloaded chunks map to blocks, and which stores only report
// blocks that the engine already holds. It passes the result to the slot's translator, and returns everything
// else as Findings. One loop goroutine uses a Scratch and all its slots.
package ingest

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/event/enginehash"
	"github.com/kvcluster/kvcluster/indexer/translate"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// Scratch holds buffers that the slots of a loop reuse from batch to batch.
type Scratch struct {
	items   []blockhash.Item // result of extraKeys
	names   []uint64         // engine hashes of blocks, derived from offload chunks; see chunkName
	waiting []waitingStore   // see Apply
	chunk   enginehash.Chunk // see parentSearch
	found   Findings
}

// waitingStore is a device store of a group besides the indexed one, with its kind of counting.
type waitingStore struct {
	event *event.Event
	count translate.Counting
}

// Findings is what a batch has revealed besides its blocks. The caller reports it before the frames are written.
type Findings struct {
	Bigram    bool             // the incarnation's first EAGLE pages
	Traits    []catalog.Traits // those that the catalog lacks, once per incarnation
	Untracked bool             // the cache groups have changed the slot's Condition
	Cleared   []string         // why the slot's blocks were cleared
	Lost      bool             // one of those clears was for the cache groups, so no replay restores the blocks
	Error     string           // the latest one
}

// Interpreter interprets the events of one rank.
type Interpreter struct {
	*SlotWriter
	Heal    *Healing // observes every event
	Scratch *Scratch
	// WrongSize is the latest block size in an event that differs from the group's; 0 = none.
	WrongSize  uint32
	storedZero bool // an event has stored the hash 0; see findRoots
	zeroIsRoot bool // a device store has had the parent 0; likewise
	// These belong to the incarnation.
	groups       groupFilter
	chunks       chunkState
	usage        usage
	adapters     map[string]*adapter // by name
	unproved     map[string]*adapter // those of them that have earlier blocks
	copies       copyState
	sparse       sparseChunks
	looseDropped uint64 // translate.Stats.LooseDropped at the latest reviewHoles
}

// batchState is the state that the events of one batch share.
type batchState struct {
	now      time.Time
	position int32                   // of the current event
	report   bool                    // the current event may be part of a full report (reports.go)
	offloads map[uint64]lastOffloads // see findOffloads
	early    map[uint64]bool         // see claimOffloads
}

// Apply translates the events of a batch, between the slot's Begin and End.
// The result is valid until the next call with the same Scratch.
func (sl *Interpreter) Apply(events []event.Event, now time.Time) *Findings {
	sl.Scratch.found = Findings{}
	sl.findRoots(events)
	sl.findGroups(events)
	n := &sl.N
	b := batchState{now: now, offloads: sl.findOffloads(events)}
	roots := 0 // root stores that b.report still applies to
	for i := range events {
		ev := &events[i]
		b.position = int32(i)
		if sl.groups.hybrid && i+1 < len(events) {
			sl.orderRemovals(ev, &events[i+1])
		}
		if roots == 0 {
			b.report = false
			rootStore := deviceStore(ev) && !ev.HasParent
			if rootStore && ev.Group >= 0 && !sl.Reg.NoFullReports {
				sl.applyWaiting(&b)
				roots, b.report = sl.rootStores(events[:i], events[i:])
			}
		}
		roots = max(roots-1, 0)
		// A group's store waits for the full-attention store after it, because counting mapped hashes is cheaper.
		groupStore := sl.groups.hybrid && deviceStore(ev) && sl.stateGroup(ev)
		if groupStore && !sl.WindowOnly() {
			sl.Scratch.waiting = append(sl.Scratch.waiting, waitingStore{ev, sl.counting(ev, &b)})
			continue
		}
		if !deviceStore(ev) {
			sl.applyWaiting(&b)
		}
		stored := n.Stored + n.Claimed + n.Orphaned
		orphaned := n.Orphaned
		unknown := n.Unknown
		sl.event(ev, &b)
		effect := EventEffect{
			Stored:   n.Stored+n.Claimed+n.Orphaned > stored,
			Orphaned: n.Orphaned > orphaned,
			Unknown:  n.Unknown > unknown,
		}
		sl.Heal.Observe(ev, effect, now)
		sl.applyWaiting(&b)
	}
	sl.applyWaiting(&b)
	if sl.groups.split {
		sl.placePieces(events)
	}
	sl.stateDoubts()
	return &sl.Scratch.found
}

// applyWaiting applies the stores in Scratch.waiting.
func (sl *Interpreter) applyWaiting(b *batchState) {
	sc := sl.Scratch
	for i, w := range sc.waiting {
		sl.stateEvent(w.event, w.count, b.now)
		sl.Heal.Observe(w.event, EventEffect{}, b.now)
		sc.waiting[i].event = nil // it would keep the batch in memory
	}
	sc.waiting = sc.waiting[:0]
}

// findRoots treats a parent hash of 0 as the root, which is how llm-d-inference-sim encodes it. It stops
// doing so once the stream has stored a block with that hash. LMCache means an unnamed parent; see placeChunk.
func (sl *Interpreter) findRoots(events []event.Event) {
	for i := 0; i < len(events) && !sl.storedZero; i++ {
		ev := &events[i]
		if ev.HasParent && ev.Parent == 0 {
			stored := sl.Tr.Lookup(0) != translate.HashUnknown // inherited or healed
			sl.zeroIsRoot = sl.zeroIsRoot || !stored && deviceStore(ev)
			ev.HasParent = stored || chunkForm(ev) && !sl.zeroIsRoot
		}
		sl.storedZero = ev.Kind == event.Stored && slices.Contains(ev.Hashes, 0)
	}
}

func (sl *Interpreter) event(ev *event.Event, b *batchState) {
	switch {
	case ev.Kind == event.Cleared:
		sl.noteClear(ev.Tier)
		sl.count(event.Cleared, sl.Tr.Clear(ev.Tier))
		if ev.Tier == indexer.AllTiers {
			sl.Degraded = "" // a full clear also removes the blocks whose removal was lost
		}
	case sl.stateGroup(ev):
		sl.stateEvent(ev, sl.counting(ev, b), b.now)
	case ev.Kind == event.Stored:
		sl.Doubts.NoteStore(ev.Tier)
		sl.store(ev, b)
	default:
		before := sl.N.Dropped
		sl.sparse.exclude(ev.Hashes)
		sl.remove(ev, b)
		sl.Doubts.NoteEvicted(ev.Tier, sl.N.Dropped-before)
		if ev.Tier == indexer.Device {
			sl.copies.evicted += sl.N.Dropped - before
		}
	}
}

// counting decides whether the blocks of a store count as separate physical copies, each with its own
// removal. An event that names a cache group comes from vLLM, which reports every device copy.
func (sl *Interpreter) counting(ev *event.Event, b *batchState) translate.Counting {
	switch {
	case b.report || ev.Tier != indexer.Device && slices.ContainsFunc(ev.Hashes, func(h uint64) bool { return b.early[h] }):
		return translate.CountNever
	case ev.Tier == indexer.Device && ev.Group >= 0, ev.Owned:
		return translate.CountAlways
	case ev.Keyless && len(ev.Hashes) > 1: // chunks that diverge share their first blocks
		return translate.CountAlways
	}
	return translate.CountDefault
}

func (sl *Interpreter) store(ev *event.Event, b *batchState) {
	chunk := chunkForm(ev)
	if chunk {
		sl.notePublisher(ev)
	}
	if chunk && sl.partialChunk(ev) {
		sl.N.PartialChunks++
		return
	}
	v := sl.groups.store(ev, sl.Source.Group.BlockSize)
	if v == disproved {
		// The indexed group is not prefix-indexable after all, so its blocks are invalid.
		sl.dropIndexedGroup(fmt.Sprintf("cache group %d is not a full-attention group", ev.Group))
		v = otherGroup
	}
	switch v {
	case unnamedGroup:
		sl.untrack(ev, "the engine does not name the kinds of its cache groups: upgrade to vLLM 0.28 or later")
		fallthrough
	case otherGroup:
		sl.N.OtherGroupBlocks += uint64(len(ev.Hashes))
		sl.N.Events[event.Stored][ResultOtherGroup]++
		return
	case wrongSize:
		sl.WrongSize = ev.BlockSize
		sl.N.WrongSizeBlocks += uint64(len(ev.Hashes))
		sl.N.Events[event.Stored][ResultWrongBlockSize]++
		sl.dropStores(ev.Tier, 1, DropWrongSize, b.now)
		return
	}
	placed := named
	if chunk {
		placed = sl.placeChunk(ev)
	}
	if placed == unplaced {
		sl.dropChunk(ev, b.now)
		return
	}
	st := sl.describe(ev, sl.counting(ev, b))
	st.Placeholder = st.Placeholder || placed == repeated
	if !sl.admitAdapter(ev, &st, b.now) {
		sl.count(event.Stored, translate.Outcome{Uncredited: len(ev.Hashes)})
		return
	}
	if sl.copies.unproved && deviceStore(ev) {
		sl.proveRepeats(st)
	}
	if blocks := chunkBlocks(ev, sl.Source.Group.BlockSize); blocks > 0 {
		sl.splitChunks(&st, blocks)
		sl.reportTraits(catalog.Traits{Chunk: uint32(blocks)})
	} else if ev.Keyless && len(ev.Hashes) > 1 { // vLLM's offloading sends one event for each chunk
		sl.reportTraits(catalog.Traits{Chunk: uint32(len(ev.Hashes)), MinLoad: uint32(len(ev.Hashes))})
	}
	out := sl.Tr.Store(st)
	sl.sparse.observe(ev, out.Stored, b.now)
	if out.Trimmed > 0 && out.Stored+out.Claimed+out.Orphaned == 0 {
		sl.N.DuplicateStores++
	}
	cause := sl.whyUnusable(ev, len(st.Engines), &out)
	if chunk {
		sl.noteChunk(ev, cause)
	}
	split := len(st.Engines) > len(ev.Hashes)
	if split && out.Orphaned > 0 && !sl.Inheriting() { // healing never finds a chunk
		cause = DropUnknownParent
	}
	if cause == Usable {
		sl.usage.use(ev.Tier, b.now)
	} else {
		sl.dropStores(ev.Tier, 1, cause, b.now)
	}
	sl.count(event.Stored, out)
}

// describe converts a store event to the translator's form, with the registered block size.
func (sl *Interpreter) describe(ev *event.Event, count translate.Counting) translate.Store {
	st := translate.Store{
		Tier:        ev.Tier,
		HasParent:   ev.HasParent,
		Parent:      ev.Parent,
		Engines:     ev.Hashes,
		Lora:        ev.LoraName,
		Salt:        ev.Salt,
		Placeholder: ev.Placeholder,
		Count:       count,
		Keyless:     ev.Keyless,
	}
	if ev.Placeholder {
		return st
	}
	if ev.Locals != nil { // Dynamo's workers report only the last removal of a block
		st.Content = blockhash.Content{Locals: *ev.Locals}
		st.Count = translate.CountNever
		return st
	}
	st.Lora = sl.Lora(ev)
	size := int(sl.Source.Group.BlockSize)
	lookahead := ev.Lookahead
	if ev.Bigram {
		lookahead = 1
	}
	if lookahead > 0 && !sl.Heal.Bigram {
		sl.Heal.Bigram = true
		sl.Scratch.found.Bigram = true
	}
	if lookahead > 1 {
		sl.reportTraits(catalog.Traits{Lookahead: lookahead})
	}
	st.Content = blockhash.Content{Tokens: ev.Tokens, BlockSize: size, Window: size + int(lookahead)}
	st.Content.Multimodal = sl.extraKeys(ev, &st)
	return st
}

// extraKeys splits the untagged extra keys of a store into the salt, which it sets in st, and the items that
// are hashed with their blocks. The result is valid until the next call on this loop.
//
// vLLM puts the salt only into the first block of a request, after any multimodal identifiers. The last
// plain text of a root store's first block is therefore taken as the salt. If an old engine used that text
// for an image, no query matches the block, so the score can be too low but never too high.
func (sl *Interpreter) extraKeys(ev *event.Event, st *translate.Store) []blockhash.Item {
	if len(ev.Extra) == 0 {
		return nil
	}
	salt := -1
	if !ev.HasParent && ev.Salt == "" {
		for i := range ev.Extra {
			if k := &ev.Extra[i]; k.Block == 0 && k.Text != "" && !k.HasOffset {
				salt = i
			}
		}
		if salt >= 0 {
			st.Salt = ev.Extra[salt].Text
		}
	}
	items := sl.Scratch.items[:0]
	for i := range ev.Extra {
		if i != salt {
			items = append(items, blockhash.Item{Block: ev.Extra[i].Block, Hash: ev.Extra[i].Digest})
		}
	}
	sl.Scratch.items = items
	if len(items) == 0 {
		return nil
	}
	return items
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
