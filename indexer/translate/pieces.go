package translate

import (
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
)

// A cache group can have smaller blocks than the indexed group. vLLM names a block of any size by the hash of the
// prefix that the block ends, so the group's last block inside an indexed block has the hash of that indexed block. The
// group's other blocks inside it are the "pieces". Their hashes occur in no store of the full-attention group, so they
// are never mapped.

const (
	// pieceBytes estimates the memory of a piece.
	pieceBytes = 112
	// maxUnfinished limits hybrid.unfinished, whose entries normally last for one engine step.
	maxUnfinished = 256
	// keptSharers limits the blocks that keep a shared piece only for its persisted count, because each event of the
	// piece updates all those blocks.
	keptSharers = 4
)

type pieceKey struct {
	hash  uint64
	group int // index in hybrid.groups
}

// piece is one smaller block of a group, as a part of one indexed block. Indexed blocks that begin with the same tokens
// contain the same piece. Each such block has its own entry and counts, because their partitions may have applied
// different batches at a failover. No count exceeds the engine's.
type piece struct {
	pieceKey
	block  uint64   // the hash of the indexed block
	offset uint16   // number of the group's blocks that follow it in the indexed block
	count  [2]uint8 // copies held, in the device and host tiers
}

// PlacePieces assigns the hashes of a device store of a group with Split to indexed blocks. Call it after the
// batch's other events, because the store of the full-attention group may come later.
//
// The store lists only the blocks that vLLM retains, without positions. Each sequence of them ends where an
// indexed block ends, so the hashes before that of an indexed block are its last pieces. With look-ahead, a
// sequence can continue in the next store, whose parent is then a piece. parent is 0 at the root.
func (t *Translator) PlacePieces(id uint16, parent uint64, engines []uint64) {
	t.mustBeOpen()
	y := t.hybrid
	g := y.group(id)
	if g < 0 {
		return
	}
	needed := min(uint32(y.groups[g].Split), y.groups[g].Window)
	if begun, ok := y.unfinished[pieceKey{parent, g}]; ok {
		delete(y.unfinished, pieceKey{parent, g})
		engines = append(begun, engines...)
	}
	end := len(engines)
	for end > 0 && t.Lookup(engines[end-1]) == HashUnknown {
		end--
	}
	if rest := engines[end:]; len(rest) > 0 && len(rest) < int(needed) {
		if y.unfinished == nil || len(y.unfinished) == maxUnfinished {
			y.unfinished = map[pieceKey][]uint64{}
		}
		y.unfinished[pieceKey{rest[len(rest)-1], g}] = slices.Clone(rest)
	}
	var block uint64
	known := false
	offset := uint32(0)
	for _, h := range slices.Backward(engines[:end]) {
		offset++
		switch {
		case t.Lookup(h) != HashUnknown:
			block = h
			known = y.knows(y.node(h))
			offset = 0
		case known && offset < needed && !t.stateHasBatch(block):
			p := y.place(pieceKey{h, g}, block, uint16(offset))
			for tier := range indexer.Tier(2) {
				y.setPiece(p, tier, t.knownCopies(p.pieceKey, tier))
			}
		}
	}
}

// knownCopies returns the highest count that the slot has for a piece. The cell of the piece's own hash counts all its
// events, but does not survive a failover. The entries in indexed blocks do.
func (t *Translator) knownCopies(key pieceKey, tier indexer.Tier) (count uint8) {
	count = t.hybrid.count(t.hybrid.node(key.hash), columnOf(key.group, tier))
	for _, p := range t.hybrid.pieces[key] {
		if !t.stateHasBatch(p.block) {
			count = max(count, p.count[tier])
		}
	}
	return count
}

// place returns the piece of a block at an offset. It replaces a piece with another hash, which bounds the
// pieces of a block whatever the engine sends.
func (y *hybrid) place(key pieceKey, block uint64, offset uint16) *piece {
	pieces := y.piecesOf[block]
	if i := slices.IndexFunc(pieces, func(p *piece) bool { return p.group == key.group && p.offset == offset }); i >= 0 {
		if pieces[i].hash == key.hash {
			return pieces[i]
		}
		y.dropPiece(pieces[i])
		pieces = slices.Delete(pieces, i, i+1)
	}
	if y.pieces == nil {
		y.pieces = map[pieceKey][]*piece{}
		y.piecesOf = map[uint64][]*piece{}
	}
	p := &piece{pieceKey: key, block: block, offset: offset}
	y.piecesOf[block] = append(pieces, p)
	y.pieces[key] = append(y.pieces[key], p)
	y.placed++
	return p
}

func (y *hybrid) setPiece(p *piece, tier indexer.Tier, count uint8) {
	if count != p.count[tier] {
		y.held[tier] += int(min(count, 1)) - int(min(p.count[tier], 1))
		p.count[tier] = count
		y.mark(y.node(p.block))
	}
}

// prunePieces drops the pieces of a block that no group holds; a store of the block brings them back. While the
// block is mapped, it keeps those that few other blocks share, so that their counts survive a failover.
func (y *hybrid) prunePieces(n node) {
	left := slices.DeleteFunc(y.piecesOf[n.hash], func(p *piece) bool {
		needless := n.id == 0 || p.count == [2]uint8{} || len(y.pieces[p.pieceKey]) > keptSharers
		if needless {
			y.dropPiece(p)
		}
		return needless
	})
	if len(left) > 0 {
		y.piecesOf[n.hash] = left
	} else {
		delete(y.piecesOf, n.hash)
	}
}

// dropPiece removes a piece from the slot. The caller must remove it from its block.
func (y *hybrid) dropPiece(p *piece) {
	for tier, count := range p.count {
		y.held[tier] -= int(min(count, 1))
	}
	y.placed--
	if left := slices.DeleteFunc(y.pieces[p.pieceKey], func(other *piece) bool { return other == p }); len(left) > 0 {
		y.pieces[p.pieceKey] = left
	} else {
		delete(y.pieces, p.pieceKey)
	}
}

// heldPieces returns the number of consecutive blocks that group g holds at the end of an indexed block. The caller has
// checked that the group holds the last one, which has the indexed block's hash, so the result is at least 1.
func (y *hybrid) heldPieces(block uint64, g int, tier indexer.Tier) uint32 {
	pieces := y.piecesOf[block]
	if len(pieces) == 0 {
		return 1
	}
	y.offsets = append(y.offsets[:0], make([]bool, len(pieces)+2)...) // the last stays false
	y.offsets[0] = true
	for _, p := range pieces {
		if p.group == g && p.count[tier] > 0 && int(p.offset) <= len(pieces) {
			y.offsets[p.offset] = true
		}
	}
	return uint32(slices.Index(y.offsets, false))
}
