package ingest

import (
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/translate"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// vLLM recomputes the last block of a hit if the prompt ends with that block, or if a drafter needs it. It then stores
// another copy. If the slot has missed the first copy, that store looks like a new block, and the claim ends one removal
// too early. That can happen after the doubt about the loss has ended.
//
// This file follows the blocks that may be such copies. Once a claim has ended, two signs say that a copy may remain:
//
//   - The device still holds a child of the block. An engine evicts the children before the block's last copy.
//   - The block has been stored again and again. The count stays too low while each copy comes before the previous one
//     is evicted, which a repeated prompt can keep up for any time.

// A slot follows at most minFollowed blocks, and another one for each blocksPerFollowed of its device blocks.
const minFollowed, blocksPerFollowed = 64, 16

// followedBlock is a block whose count may be too low.
type followedBlock struct {
	storedAt uint64    // copyState.evicted+1 at its latest store
	children [2]uint64 // the latest ones; 0 = none
	repeated bool      // it was stored again before its previous copy was due for eviction
	ended    bool      // it is in followedBlocks.ended
}

// followedBlocks is empty unless the slot has lacked device blocks of an engine that announces each copy.
type followedBlocks struct {
	blocks  map[uint64]followedBlock // by engine hash
	ended   []uint64                 // those whose claims have ended, until no child of theirs is on the device
	sweptAt uint64                   // as followedBlock.storedAt
}

// noteChild records the child of a block, if the block is followed.
func (f *followedBlocks) noteChild(parent, child uint64) {
	if b, ok := f.blocks[parent]; ok && b.children[0] != child {
		b.children = [2]uint64{child, b.children[0]}
		f.blocks[parent] = b
	}
}

// young reports whether the engine has evicted less than a whole cache since a time, which is 0 for never.
func (c *copyState) young(at uint64) bool { return at > 0 && c.evicted < at+c.peak }

// countsCopies reports whether the engine announces and removes each physical copy of the event's device blocks.
func (sl *Interpreter) countsCopies(ev *event.Event) bool { return ev.Group >= 0 || sl.Reg.CountCopies }

// followStore must be called before a device store, for an engine whose copies are counted.
func (sl *Interpreter) followStore(st *translate.Store) {
	c, f := &sl.copies, &sl.Heal.followed
	lacks := sl.Doubts.LacksDeviceBlocks()
	if !lacks && f.blocks == nil || len(st.Engines) == 0 {
		return
	}
	first := st.Engines[0]
	if st.HasParent {
		f.noteChild(st.Parent, first)
	}
	b := f.blocks[first]
	b.repeated = c.young(b.storedAt)
	if !b.repeated {
		hasSpace := uint64(len(f.blocks)) < minFollowed+c.peak/blocksPerFollowed
		if !lacks || !hasSpace || st.HasParent && sl.Tr.Extends(st.Parent) { // a copy branches off
			return
		}
	}
	if f.blocks == nil {
		f.blocks = map[uint64]followedBlock{}
	}
	b.storedAt = c.evicted + 1
	f.blocks[first] = b
	if len(st.Engines) > 1 {
		f.noteChild(first, st.Engines[1])
	}
}

// followRemoval must be called after a device removal that has ended claims, for an engine whose copies are counted.
//
// Any of those claims may have had a missed copy, because healing restores only one copy of a block. The slot therefore
// heals until the copies from before the latest sign of a loss are gone, so that the next store below repairs the path.
func (sl *Interpreter) followRemoval(hashes []uint64, now time.Time) {
	c, f := &sl.copies, &sl.Heal.followed
	if c.recent(c.lackedAt) && !sl.Heal.lacksNothing() && !sl.Heal.unprovable() {
		sl.Heal.prolong(&sl.Heal.gapsUntil, now)
	}
	if f.blocks == nil {
		return
	}
	for _, h := range hashes {
		b, ok := f.blocks[h]
		if !ok || sl.Tr.OnDevice(h) {
			continue
		}
		if b.repeated {
			sl.doubtCopies()
		}
		if !b.ended {
			b.ended = true
			f.blocks[h] = b
			f.ended = append(f.ended, h)
		}
	}
}

// reviewEndedClaims renews the doubt while a followed block has no claim although its child has one. It runs between
// batches, because the removal of the child may follow in the same batch.
func (sl *Interpreter) reviewEndedClaims() {
	f := &sl.Heal.followed
	for ; len(f.ended) > 0; f.ended = f.ended[1:] {
		h := f.ended[0]
		b := f.blocks[h]
		if !sl.Disordered && !sl.Tr.OnDevice(h) && slices.ContainsFunc(b.children[:], sl.Tr.OnDevice) {
			sl.doubtCopies()
			return
		}
		b.ended = false
		f.blocks[h] = b
	}
}

// doubtCopies raises the doubt about uncertain copies until the device is replaced.
func (sl *Interpreter) doubtCopies() {
	sl.copies.unkept = true
	sl.copies.lackedAt = sl.copies.evicted + 1
	sl.Doubts.Raise(catalog.DoubtUncertainCopies, indexer.Device.Mask())
}

// sweepFollowed forgets the blocks whose unused copies are certainly gone, once for each replacement of the cache.
func (sl *Interpreter) sweepFollowed() {
	c, f := &sl.copies, &sl.Heal.followed
	if f.blocks == nil || c.young(f.sweptAt) {
		return
	}
	kept := map[uint64]followedBlock{} // a map does not shrink
	for h, b := range f.blocks {
		if c.recent(b.storedAt) || b.ended {
			kept[h] = b
		}
	}
	f.blocks = kept
	f.sweptAt = c.evicted + 1
	if len(kept) == 0 {
		*f = followedBlocks{}
	}
}
