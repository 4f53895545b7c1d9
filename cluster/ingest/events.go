package ingest

import (
	"errors"
	"fmt"
	"slices"
	"strconv"

	"github.com/kvcluster/kvcluster/cluster/ingest/translate"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/shard/catalog"
	"github.com/kvcluster/kvcluster/transport/engine"
)

// scratch holds buffers that a loop reuses from event to event. Only the loop goroutine uses it.
type scratch struct {
	items []blockhash.Item // result of extraKeys
	names []uint64         // engine hashes of blocks, derived from offload chunks; see chunkName
}

// batchState is the state that the events of one batch share.
type batchState struct {
	report   bool                        // the current event may be part of a full report (reports.go)
	offloads map[uint64]indexer.TierMask // see findOffloads
	early    map[uint64]bool             // see claimOffloads
}

// events translates the events of a batch. The caller has called the translator's Begin.
func (sl *slot) events(events []engine.Event) {
	sl.findRoots(events)
	sl.findGroups(events)
	b := batchState{offloads: sl.findOffloads(events)}
	roots := 0 // root stores that b.report still applies to
	for i := range events {
		ev := &events[i]
		if roots == 0 {
			b.report = false
			if deviceStore(ev) && !ev.HasParent && ev.Group >= 0 && !sl.reg.NoFullReports {
				roots, b.report = sl.rootStores(events[:i], events[i:])
			}
		}
		roots = max(roots-1, 0)
		counts := sl.blockCounts()
		sl.event(ev, &b)
		sl.healEvent(ev, counts)
	}
	if sl.groups.split {
		sl.placePieces(events)
	}
}

// findRoots treats a parent hash of 0 as the root, which is how llm-d-inference-sim encodes it. It stops
// doing so once the stream has stored a block with that hash.
func (sl *slot) findRoots(events []engine.Event) {
	for i := 0; i < len(events) && !sl.storedZero; i++ {
		ev := &events[i]
		if ev.HasParent && ev.Parent == 0 {
			ev.HasParent = sl.tr.Lookup(0) != translate.HashUnknown // inherited or healed
		}
		sl.storedZero = ev.Kind == engine.Stored && slices.Contains(ev.Hashes, 0)
	}
}

func (sl *slot) event(ev *engine.Event, b *batchState) {
	switch {
	case ev.Kind == engine.Cleared:
		sl.count(engine.Cleared, sl.tr.Clear(ev.Tier))
		if ev.Tier == indexer.AllTiers {
			sl.degraded = "" // a full clear also removes the blocks whose removal was lost
		}
	case sl.stateGroup(ev):
		sl.stateEvent(ev, sl.counting(ev, b))
	case ev.Kind == engine.Stored:
		sl.store(ev, b)
	case !sl.groups.remove(ev):
		sl.n.OtherGroupBlocks += uint64(len(ev.Hashes))
		sl.n.Events[engine.Removed][OtherGroup]++
	case ev.Tier == indexer.Device:
		if b.offloads != nil {
			sl.claimOffloads(ev.Hashes, b)
		}
		sl.count(engine.Removed, sl.tr.Remove(ev.Tier, ev.Hashes))
	default:
		out := sl.tr.Remove(ev.Tier, sl.withChunks(ev.Hashes))
		sl.n.UnknownLower += uint64(out.Unknown)
		sl.count(engine.Removed, out)
	}
}

// counting decides whether the blocks of a store count as separate physical copies, each with its own
// removal. An event that names a cache group comes from vLLM, which reports every device copy.
func (sl *slot) counting(ev *engine.Event, b *batchState) translate.Counting {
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

func (sl *slot) store(ev *engine.Event, b *batchState) {
	v := sl.groups.store(ev, sl.src.spec.Group.BlockSize)
	if v == disproved {
		// The indexed group is not prefix-indexable after all, so its blocks are invalid.
		sl.n.Dropped += uint64(sl.tr.Clear(indexer.AllTiers).Dropped)
		sl.noteGroupClear(fmt.Sprintf("cache group %d is not a full-attention group", ev.Group))
		v = otherGroup
	}
	switch v {
	case unnamedGroup:
		sl.untrack(ev, "the engine does not name the kinds of its cache groups: upgrade to vLLM 0.28 or later")
		fallthrough
	case otherGroup:
		sl.n.OtherGroupBlocks += uint64(len(ev.Hashes))
		sl.n.Events[engine.Stored][OtherGroup]++
		return
	case wrongSize:
		sl.badSize = ev.BlockSize
		sl.n.WrongSizeBlocks += uint64(len(ev.Hashes))
		sl.n.Events[engine.Stored][WrongBlockSize]++
		return
	}
	st := sl.describe(ev, sl.counting(ev, b))
	if blocks := chunkBlocks(ev, sl.src.spec.Group.BlockSize); blocks > 0 {
		sl.splitChunks(&st, blocks)
		sl.reportTraits(catalog.Traits{Chunk: uint32(blocks)})
	} else if ev.Keyless && len(ev.Hashes) > 1 { // vLLM's offloading sends one event for each chunk
		sl.reportTraits(catalog.Traits{Chunk: uint32(len(ev.Hashes)), MinLoad: uint32(len(ev.Hashes))})
	}
	out := sl.tr.Store(st)
	if out.Trimmed > 0 && out.Stored+out.Claimed+out.Orphaned == 0 {
		sl.n.DuplicateStores++
	}
	sl.count(engine.Stored, out)
}

// describe converts a store event to the translator's form, with the registered block size.
func (sl *slot) describe(ev *engine.Event, count translate.Counting) translate.Store {
	st := translate.Store{
		Tier: ev.Tier, HasParent: ev.HasParent, Parent: ev.Parent, Engines: ev.Hashes,
		Lora: ev.LoraName, Salt: ev.Salt, Placeholder: ev.Placeholder, Count: count, Keyless: ev.Keyless,
	}
	if ev.Placeholder {
		return st
	}
	if ev.LoraName == "" && ev.LoraID != 0 && sl.reg.Lora == "" {
		st.Lora = unnamedLora(ev.LoraID)
	}
	size, lookahead := int(sl.src.spec.Group.BlockSize), ev.Lookahead
	if ev.Bigram {
		lookahead = 1
	}
	if lookahead > 0 {
		sl.sawBigram()
	}
	if lookahead > 1 {
		sl.reportTraits(catalog.Traits{Lookahead: lookahead})
	}
	st.Content = blockhash.Content{Tokens: ev.Tokens, BlockSize: size, Window: size + int(lookahead)}
	st.Content.Multimodal = sl.extraKeys(ev, &st)
	return st
}

// unnamedLora returns a namespace for an adapter that is known only by the engine's numeric ID. No query can
// name this namespace, and it keeps the adapter's blocks apart from those of the base model.
func unnamedLora(id int64) string { return "\x00lora_id:" + strconv.FormatInt(id, 10) }

// extraKeys splits the untagged extra keys of a store into the salt, which it sets in st, and the items that
// are hashed with their blocks. The result is valid until the next call on this loop.
//
// vLLM puts the salt only into the first block of a request, after any multimodal identifiers. The last
// plain text of a root store's first block is therefore taken as the salt. If an old engine used that text
// for an image, no query matches the block, so the score can be too low but never too high.
func (sl *slot) extraKeys(ev *engine.Event, st *translate.Store) []blockhash.Item {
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
	items := sl.src.loop.scratch.items[:0]
	for i := range ev.Extra {
		if i != salt {
			items = append(items, blockhash.Item{Block: ev.Extra[i].Block, Hash: ev.Extra[i].Digest})
		}
	}
	sl.src.loop.scratch.items = items
	if len(items) == 0 {
		return nil
	}
	return items
}

// sawBigram records that prompts of the slot's group must be hashed with overlapping blocks.
func (sl *slot) sawBigram() {
	if !sl.bigram {
		sl.bigram = true
		sl.src.loop.m.setBigram(sl.src.group())
	}
}

// count adds the translator's outcome for one event to the slot's counters.
func (sl *slot) count(kind engine.Kind, out translate.Outcome) {
	n := &sl.n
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
	r := Applied
	switch {
	case errors.Is(out.Err, translate.ErrRefused):
		r = Refused
	case out.Err != nil:
		r = Rejected
	case out.Orphaned > 0:
		r = Orphaned
	case kind == engine.Removed && out.Dropped == 0 && out.Unknown > 0:
		r = UnknownBlock
	}
	n.Events[kind][r]++
	if out.Refusal {
		sl.noteRefusal(out.Err)
	}
	if out.Err != nil {
		sl.fail("%v", out.Err)
	}
}
