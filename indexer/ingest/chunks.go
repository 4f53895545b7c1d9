package ingest

import (
	"math/bits"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/translate"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// A chunk is a sequence of blocks that a connector offloads under one hash. The index needs a hash for each block, so
// ingest derives those from the chunk's hash (chunkName).
//
// LMCache in an engine's process announces each chunk in an event of its own, and never announces a removal. A prompt's
// first chunk has no parent. When a later call of LMCache continues a prompt, the first chunk of that call has the
// parent 0 instead of its true parent. The chunk's hash covers the hash of the true parent, so a candidate is accepted
// only if it reproduces the chunk's hash (parents.go).

// chunkState has what a slot has learned about its engine's chunks.
type chunkState struct {
	size    uint32        // tokens of a whole chunk: the largest size since the latest chunk that was continued
	cause   DropCause     // why the chunk in dropped was not indexed; Usable if it was, or if its call has ended
	dropped uint64        // the hash of the latest chunk that its call continues
	search  *parentSearch // nil until a chunk has lacked its parent

	inProcess bool // a chunk has had a token too many or an unnamed parent, which no other publisher sends
	removes   bool // the engine has announced a removal from host memory
}

// placement is the result of placeChunk.
type placement uint8

const (
	named    placement = iota // the event has its true parent
	repeated                  // the slot has the chunk already, so its parent does not matter
	unplaced                  // the slot lacks its parent
)

// unnamedParent reports whether a store of chunkForm continues a prompt without naming the previous chunk.
func (sl *Interpreter) unnamedParent(ev *event.Event) bool {
	return ev.HasParent && ev.Parent == 0 && !sl.storedZero
}

// admitChunk reports whether a store of chunkForm is to be indexed, and records whether it shows LMCache in the
// engine's process. With save_unfull_chunk, LMCache also stores the incomplete chunk at the end of a prompt. Only an
// equal prompt can load that chunk, so it is not indexed.
func (sl *Interpreter) admitChunk(ev *event.Event) bool {
	c := &sl.chunks
	c.inProcess = c.inProcess || ev.Continued || sl.unnamedParent(ev)
	sl.Expires = c.inProcess && !c.removes
	smaller := ev.BlockSize < c.size && !ev.Continued
	if smaller && c.inProcess && sl.Tr.Lookup(ev.Hashes[0]) == translate.HashUnknown {
		sl.N.PartialChunks++
		return false
	}
	return true
}

// noteHostRemoval records that the engine announces its evictions from host memory, so that its chunks need not expire.
func (sl *Interpreter) noteHostRemoval() {
	sl.chunks.removes = true
	sl.Expires = false
}

// placeChunk replaces the unnamed parent of a store of chunkForm by the true parent, if the search finds it. A chunk
// that follows a dropped chunk of the same call cannot be placed either.
func (sl *Interpreter) placeChunk(ev *event.Event) placement {
	c := &sl.chunks
	follows := c.cause != Usable && ev.HasParent && ev.Parent == c.dropped
	if !follows {
		c.cause = Usable
	}
	split := chunkBlocks(ev, sl.Source.Group.BlockSize) > 0
	if split {
		c.size = max(c.size, ev.BlockSize)
	}
	if ev.Continued {
		c.size = ev.BlockSize
	}
	known := func(h uint64) bool {
		if split {
			return sl.isChunk(h)
		}
		return sl.Tr.Lookup(h) != translate.HashUnknown
	}
	switch {
	case !follows && (!sl.unnamedParent(ev) || known(0)):
		return named
	case known(ev.Hashes[0]):
		return repeated
	case follows: // its parent was dropped, so as an orphan it would wait for ever
		return unplaced
	}
	if c.search == nil {
		c.search = newParentSearch()
	}
	parent, ok := c.search.find(ev, &sl.Scratch.chunk, known, func(limit int) []uint64 { return sl.heldChunks(split, limit) })
	if !ok {
		c.cause = DropUnknownParent
		return unplaced
	}
	ev.Parent = parent
	return named
}

// heldChunks returns the hashes of at most limit chunks that the slot holds, the most recently used last. They are the
// candidates for an unnamed parent. split is false if a chunk is one block.
func (sl *Interpreter) heldChunks(split bool, limit int) []uint64 {
	hashes := sl.Tr.RecentlyUsed(indexer.Host, limit, func(name uint64) bool {
		next := name - chunkFactor // the name of the next block, if the chunk has one
		return !split || sl.Tr.Lookup(next) == translate.HashUnknown
	})
	for i := 0; split && i < len(hashes); i++ {
		hashes[i] = chunkOf(hashes[i])
	}
	return hashes
}

// dropChunk counts a chunk that placeChunk could not place.
func (sl *Interpreter) dropChunk(ev *event.Event, now time.Time) {
	cause := sl.chunks.cause
	sl.N.UnplacedChunks++
	sl.N.Uncredited += uint64(ev.BlockSize / sl.Source.Group.BlockSize)
	sl.N.Events[event.Stored][ResultOrphaned]++
	sl.dropStores(ev.Tier, 1, cause, now)
	sl.noteChunk(ev, cause)
}

// noteChunk records whether a store of chunkForm was indexed, because the next chunk of the same call depends on it.
// The chunk also becomes a candidate for later searches of a parent.
func (sl *Interpreter) noteChunk(ev *event.Event, cause DropCause) {
	c := &sl.chunks
	c.cause = Usable
	if ev.Continued {
		c.cause = cause
		c.dropped = ev.Hashes[0]
	}
	if c.search != nil {
		c.search.learn(ev, &sl.Scratch.chunk)
		c.search.add(ev.Hashes[0], ev.Continued)
	}
}

// chunkFactor and chunkInverse have the product 1, modulo 2^64, so that chunkOf can invert chunkName.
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

// findChunks reports the size of a lower tier's chunks as a trait of the model. If the store has only one hash for each
// chunk, it also rewrites st with a hash for each block.
func (sl *Interpreter) findChunks(ev *event.Event, st *translate.Store) {
	if blocks := chunkBlocks(ev, sl.Source.Group.BlockSize); blocks > 0 {
		sl.splitChunks(st, blocks)
		sl.reportTraits(catalog.Traits{Chunk: uint32(blocks)})
	} else if ev.Keyless && len(ev.Hashes) > 1 { // vLLM's offloading sends one event for each chunk
		sl.reportTraits(catalog.Traits{Chunk: uint32(len(ev.Hashes)), MinLoad: uint32(len(ev.Hashes))})
	}
}

// splitChunks rewrites a store of chunks, each of the given number of blocks, as a store of those blocks.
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
