package ingest

import (
	"math/bits"
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/translate"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// The product of these is 1, modulo 2^64.
const (
	chunkFactor  = 0xd6e8feb86659fd93
	chunkInverse = 0xcfee444d8b59a89b
)

// chunkName derives an engine hash for the block at distance fromEnd from a chunk's end. The last block also
// gets a derived hash, because the chunk's hash may equal the engine's own hash of that block.
func chunkName(chunk uint64, fromEnd int) uint64 {
	return (bits.RotateLeft64(chunk, 29) + uint64(fromEnd) + 1) * chunkFactor
}

// chunkOf is the inverse of chunkName for a chunk's last block.
func chunkOf(name uint64) uint64 { return bits.RotateLeft64(name*chunkInverse-1, -29) }

// findChunks reports the size of a store's chunks as a trait, and splits those that have one hash into blocks.
func (sl *Interpreter) findChunks(ev *event.Event, st *translate.Store) {
	if blocks := chunkBlocks(ev, sl.Source.Group.BlockSize); blocks > 0 {
		sl.splitChunks(st, blocks)
		sl.reportTraits(catalog.Traits{Chunk: uint32(blocks)})
	} else if ev.Keyless && len(ev.Hashes) > 1 { // vLLM's offloading sends one event for each chunk
		sl.reportTraits(catalog.Traits{Chunk: uint32(len(ev.Hashes)), MinLoad: uint32(len(ev.Hashes))})
	}
}

// splitChunks rewrites a store of chunks as a store of blocks.
func (sl *Interpreter) splitChunks(st *translate.Store, blocks int) {
	sc := sl.Scratch
	sc.names = sc.names[:0]
	for _, chunk := range st.Engines {
		for i := blocks - 1; i >= 0; i-- {
			sc.names = append(sc.names, chunkName(chunk, i))
		}
	}
	st.Engines = sc.names
	st.Parent = chunkName(st.Parent, 0)
	st.Keyless = true
}

// isChunk reports whether a hash names a stored chunk.
func (sl *Interpreter) isChunk(h uint64) bool {
	return sl.Tr.Lookup(chunkName(h, 0)) != translate.HashUnknown
}

// removeOffloaded translates and counts a removal from a lower tier, whose hashes may name chunks.
func (sl *Interpreter) removeOffloaded(ev *event.Event) {
	switch {
	case !ev.Merged:
		sl.count(event.Removed, sl.removeLower(ev.Tier, sl.withChunks(ev.Hashes)))
	case slices.ContainsFunc(ev.Hashes, sl.isChunk): // each event has several blocks, but one result
		for hash := range slices.Chunk(ev.Hashes, 1) {
			sl.count(event.Removed, sl.removeLower(ev.Tier, sl.withChunks(hash)))
		}
	default:
		sl.countRemoval(ev, sl.removeLower(ev.Tier, ev.Hashes))
	}
}

func (sl *Interpreter) removeLower(tier indexer.Tier, hashes []uint64) translate.Outcome {
	out := sl.Tr.Remove(tier, hashes)
	sl.N.UnknownLower += uint64(out.Unknown)
	return out
}

// withChunks returns the hashes of a lower-tier removal with each chunk replaced by its blocks.
func (sl *Interpreter) withChunks(hashes []uint64) []uint64 {
	sc := sl.Scratch
	sc.names = sc.names[:0]
	var seen map[uint64]bool // a repeated chunk must not multiply the work
	for _, h := range hashes {
		n := 0
		for ; n < maxChunk && !seen[h] && sl.Tr.Lookup(chunkName(h, n)) != translate.HashUnknown; n++ {
			sc.names = append(sc.names, chunkName(h, n))
		}
		if n == 0 {
			sc.names = append(sc.names, h)
			continue
		}
		if seen == nil {
			seen = map[uint64]bool{}
		}
		seen[h] = true
	}
	return sc.names
}

// lastOffloads has, for each tier, the position of a block's last offload in its batch, or 0 if there is none.
type lastOffloads [indexer.NumTiers]int32

// findOffloads returns the hashes that a batch stores in a lower tier after a device removal.
// Connectors put their events last, and often omit the data needed to index a block that was just removed.
func (sl *Interpreter) findOffloads(events []event.Event) (offloads map[uint64]lastOffloads) {
	removed := false
	for i := range events {
		ev := &events[i]
		removed = removed || ev.Kind == event.Removed && ev.Tier == indexer.Device
		if !removed || !incompleteOffload(ev) {
			continue
		}
		if !sl.groups.mayIndex(ev) || sl.stateGroup(ev) || chunkBlocks(ev, sl.Source.Group.BlockSize) > 0 {
			continue
		}
		if offloads == nil {
			offloads = map[uint64]lastOffloads{}
		}
		for _, h := range ev.Hashes {
			last := offloads[h]
			last[ev.Tier] = int32(i)
			offloads[h] = last
		}
	}
	return offloads
}

// claimOffloads claims the lower tiers of blocks before their device removal is applied. It marks them in
// b.early, so that their later stores are not counted as additional physical copies. An offload that precedes the
// removal has been applied, and its tier may have evicted the block since.
func (sl *Interpreter) claimOffloads(hashes []uint64, b *batchState) {
	for i, h := range hashes {
		last := b.offloads[h]
		if slices.Max(last[:]) <= b.position || sl.Tr.Lookup(h) == translate.HashUnknown {
			continue
		}
		for tier := indexer.Host; tier < indexer.NumTiers; tier++ {
			if last[tier] > b.position {
				out := sl.Tr.Store(translate.Store{Tier: tier, Engines: hashes[i : i+1], Placeholder: true, Count: translate.CountNever})
				sl.N.Claimed += uint64(out.Claimed)
			}
		}
		if b.early == nil {
			b.early = map[uint64]bool{}
		}
		b.early[h] = true
	}
}
