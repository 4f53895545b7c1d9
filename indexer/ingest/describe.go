package ingest

import (
	"slices"
	"strconv"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/translate"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// This file describes an event: first as the translate.Store that the translator takes, and then by the predicates with
// which the interpreter's steps tell the forms of events apart.

// counting decides whether the blocks of a store count as further physical copies, each of which the engine will remove
// separately. A device store that names a cache group comes from vLLM, which announces every copy. A possible full
// report is never counted, and neither is an offload that claimOffloads has applied early.
func (sl *Interpreter) counting(ev *event.Event, b *batchState) translate.Counting {
	switch {
	case b.report || ev.Tier != indexer.Device && slices.ContainsFunc(ev.Hashes, func(h uint64) bool { return b.early[h] }):
		return translate.CountNever
	case ev.Tier == indexer.Device && ev.Group >= 0, ev.Owned:
		return translate.CountAlways
	case ev.Keyless && len(ev.Hashes) > 1: // offloaded chunks that diverge each hold a copy of their common first blocks
		return translate.CountAlways
	}
	return translate.CountDefault
}

// describe converts a store event to the translator's form, with the registered block size. If the engine hashes each
// block together with following tokens (EAGLE's look-ahead), describe adds that to the Findings.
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

// Lora returns the adapter that an event names. One that is known only by the engine's numeric ID gets a namespace
// that no query can name, which keeps its blocks apart from those of the base model.
func (s *SlotWriter) Lora(ev *event.Event) string {
	if ev.LoraName == "" && ev.LoraID != 0 && s.Reg.Lora == "" {
		return "\x00lora_id:" + strconv.FormatInt(ev.LoraID, 10)
	}
	return ev.LoraName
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

// The forms of events that several steps tell apart.

func deviceStore(ev *event.Event) bool {
	return ev.Kind == event.Stored && ev.Tier == indexer.Device
}

// fullStore reports whether an event is a device store of a cache group that the engine names as full attention.
func fullStore(ev *event.Event) bool {
	full, _ := ev.SpecKind.PrefixIndexable()
	return full && deviceStore(ev) && ev.Group >= 0
}

// hashesEveryBlock reports whether a store has tokens, and a hash for each block of those tokens.
func hashesEveryBlock(ev *event.Event) bool { return len(ev.Tokens) > 0 && !ev.Sparse }

// otherSize reports whether a store proves that its full-attention group has another block size than the registered
// one. A single smaller block proves nothing, because it may be a partial block at the end of a prompt.
func otherSize(ev *event.Event, blockSize uint32) bool {
	if !fullStore(ev) {
		return false
	}
	return ev.BlockSize > blockSize || ev.BlockSize < blockSize && len(ev.Hashes) > 1
}

// inside reports whether a store of g, a further full-attention group, ends inside one of that group's blocks.
func inside(ev *event.Event, g translate.Group, blockSize uint32) bool {
	return fullStore(ev) && ev.BlockSize < blockSize*uint32(max(g.Span, 1))/uint32(max(g.Split, 1))
}

// chunkForm reports whether an event has the form of LMCache's stores: one hash for all its tokens, in host memory and
// without a cache group. Other connectors can use that form too.
func chunkForm(ev *event.Event) bool {
	if ev.Tier != indexer.Host || ev.Kind != event.Stored || ev.Group >= 0 {
		return false
	}
	return len(ev.Hashes) == 1 && len(ev.Tokens) > 0 && len(ev.Tokens) == int(ev.BlockSize)
}

// maxChunk limits the number of blocks in an offload chunk.
const maxChunk = 1 << 14

// chunkBlocks returns the number of registered blocks that each hash of a store covers, if the store has
// chunks larger than a block, as LMCache's do. Otherwise it returns 0.
func chunkBlocks(ev *event.Event, blockSize uint32) int {
	n := ev.BlockSize / blockSize
	if ev.Tier == indexer.Device || ev.Placeholder || len(ev.Tokens) == 0 {
		return 0
	}
	if n < 2 || n > maxChunk || ev.BlockSize%blockSize != 0 {
		return 0
	}
	return int(n)
}

// incompleteOffload reports whether an event is a lower-tier store without tokens or without its namespace.
func incompleteOffload(ev *event.Event) bool {
	lowerStore := ev.Kind == event.Stored && ev.Tier != indexer.Device
	return lowerStore && (ev.Placeholder || ev.Keyless)
}

// sentEvents returns the number of events that the engine has sent for a decoded event. The decoder merges vLLM's
// removals of single blocks into one event.
func sentEvents(ev *event.Event) uint64 {
	if ev.Merged {
		return uint64(len(ev.Hashes))
	}
	return 1
}
