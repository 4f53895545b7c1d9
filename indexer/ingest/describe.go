package ingest

import (
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/translate"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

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
