package translate

import (
	"cmp"
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
)

// A root store of blocks that the device already holds is either a full report or a second physical copy (reports.go).
// Such a store is not counted, so the first removal ends the claims, although a copy may remain. The block is then
// "lost": the engine may hold it, and the index does not.
//
// The translator therefore keeps the content of these repeated blocks. If the engine later stores a block below a lost
// one, the copy did remain, and ProveRepeats maps the lost blocks again. Unlike healing, that needs no knowledge of the
// engine's hash function.

const (
	// maxRepeats limits the repeated blocks of a slot.
	maxRepeats = 1 << 12
	// repeatBytes estimates the memory of one repeated block.
	repeatBytes = 96
	// maxRunsAbove limits the runs that repeatedAncestor climbs.
	maxRunsAbove = 1 << 10
)

// RepeatTurnovers is how often the engine replaces its whole cache before an unused copy is certainly gone.
const RepeatTurnovers = 2

// repeat is a block of which the device may hold copies that were not counted.
type repeat struct {
	local, parent uint64 // the local hash, and the parent's engine hash
	root          bool
	wasLost       bool // its claim has ended at least once
	ns            namespaceKey
	copies        uint8  // the most uncounted copies; 0 for a block that is kept for its descendants
	at            uint64 // repeats.removed when it was last repeated or lost
	checked       uint64 // repeats.losses when no block above it was lost
}

// placedHash is an engine hash with its position in a run.
type placedHash struct {
	hash uint64
	pos  int
}

// repeats holds a slot's repeated blocks. A nil pointer has none.
type repeats struct {
	blocks  map[uint64]*repeat    // by engine hash
	lost    map[uint64]struct{}   // the blocks whose claims have ended while a copy may remain
	deepest map[uint32]placedHash // by run: the last of its positions whose block was lost
	filter  uncountedFilter       // the blocks with copies; saves most removals a lookup in the map
	open    uint64                // the number of those blocks, or more until the next sweep
	losses  uint64                // the number of additions to lost
	removed uint64                // hashes removed from the device so far; the clock of this file
	swept   uint64                // removed at the latest sweep
	peak    uint64                // the most blocks that the device has held
}

// NoteRepeat must be called before a root store that is not counted, and may be a second copy. repeated is true if the
// device holds any of the store's blocks. kept is false if maxRepeats has prevented keeping their content.
//
// A store that its partition has already applied finds its own blocks on the device. Only the previous ingest node
// could tell whether that store repeated any, so it is ignored here.
func (t *Translator) NoteRepeat(root Store) (repeated, kept bool) {
	held := len(root.Engines) // up to the last block that the device holds
	for held > 0 && !t.OnDevice(root.Engines[held-1]) {
		held--
	}
	if held == 0 || !root.namesPartition() || t.rootIsApplied(root) {
		return false, true
	}
	if t.repeats == nil {
		t.repeats = &repeats{blocks: map[uint64]*repeat{}, lost: map[uint64]struct{}{}, deepest: map[uint32]placedHash{}}
	}
	r := t.repeats
	var ns namespaceKey
	lora := cmp.Or(root.Lora, t.cfg.Lora)
	salt := cmp.Or(root.Salt, t.cfg.Salt)
	ns.lora, ns.salt = blockhash.Namespace(lora, salt)
	locals := appendLocals(nil, root.Content, 0, min(held, maxRepeats), blockhash.NamespaceSeed(lora, salt))
	for i, local := range locals {
		h := root.Engines[i]
		b := r.blocks[h]
		if b == nil {
			if len(r.blocks) == maxRepeats {
				return true, false
			}
			b = &repeat{local: local, parent: root.Engines[max(i-1, 0)], root: i == 0, ns: ns}
			r.blocks[h] = b
		}
		if t.OnDevice(h) {
			if b.copies == 0 {
				r.open++
			}
			r.filter.add(h)
			b.copies = min(b.copies, maxCopies-1) + 1
			b.at = r.removed
		}
	}
	return true, held <= maxRepeats
}

// placeRepeat updates repeats.deepest for a block that is about to be lost.
func (t *Translator) placeRepeat(h uint64) {
	r := t.repeats
	id := t.blocks.find(h)
	run := t.blocks.run(id)
	if last, ok := r.deepest[run]; !ok || last.pos < t.blocks.pos(id) || r.blocks[last.hash] == nil {
		r.deepest[run] = placedHash{h, t.blocks.pos(id)}
	}
}

// noteRemovedRepeat must be called before the removal of a block that may have uncounted copies. If the removal ends
// the claim, the block is lost. If the claim has ended before, this further removal proves that an uncounted copy
// existed.
func (t *Translator) noteRemovedRepeat(h uint64, out *Outcome) {
	r := t.repeats
	b := r.blocks[h]
	switch {
	case t.copies.extra[indexer.Device][h] > 0: // a counted copy remains
	case t.OnDevice(h):
		t.placeRepeat(h)
		r.lost[h] = struct{}{}
		r.losses++
		b.at = r.removed
		b.wasLost = true
		out.Uncertain++
	default:
		out.Copies++
		b.copies--
		if b.copies == 0 {
			delete(r.lost, h)
		}
	}
}

// sweepRepeats forgets the repeated blocks whose second copies the engine must have evicted by now; see
// RepeatTurnovers. A block that was lost and is on the device again stays, because its descendants are in a run that no
// longer contains it. The ancestors of every kept block stay too, so that its chain is known up to the root.
func (t *Translator) sweepRepeats() {
	r := t.repeats
	r.swept = r.removed
	r.open = 0
	r.filter = uncountedFilter{}
	kept := map[uint64]*repeat{}
	for h, b := range r.blocks {
		if r.removed-b.at > RepeatTurnovers*r.peak {
			b.copies = 0
			delete(r.lost, h)
		}
		if b.copies > 0 {
			r.open++
			r.filter.add(h)
		} else if !b.wasLost || !t.OnDevice(h) {
			continue
		}
		for ; b != nil && kept[h] == nil; b = r.blocks[h] {
			kept[h] = b
			h = b.parent
		}
	}
	for run, last := range r.deepest {
		for last.pos >= 0 && kept[last.hash] == nil && r.blocks[last.hash] != nil {
			last = placedHash{r.blocks[last.hash].parent, last.pos - 1}
		}
		r.deepest[run] = last
		if last.pos < 0 {
			delete(r.deepest, run)
		}
	}
	r.blocks = kept
	if len(kept) == 0 {
		t.repeats = nil
	}
}

func (r *repeats) forget(h uint64) {
	if r != nil {
		delete(r.blocks, h)
		delete(r.lost, h)
	}
}

// forgetRun must be called when a run is emptied, because its index is reused.
func (r *repeats) forgetRun(run uint32) {
	if r != nil {
		delete(r.deepest, run)
	}
}

func (r *repeats) addTo(s *Stats) {
	if r != nil {
		s.Repeated = r.open
		s.Unproved = uint64(len(r.lost))
		s.HeapBytes += repeatBytes * uint64(len(r.blocks))
	}
}

// ProveRepeats must be called before a device store of a full-attention group. Such a store proves that the engine
// holds all ancestors of its blocks, so the lost blocks among those ancestors are mapped again.
func (t *Translator) ProveRepeats(s Store) (out Outcome) {
	r := t.repeats
	if r == nil || len(r.lost) == 0 {
		return out
	}
	for _, h := range s.Engines { // the store claims these itself
		if r.filter.has(h) {
			delete(r.lost, h)
		}
	}
	if !s.HasParent {
		return out
	}
	last, ok := t.repeatedAncestor(s.Parent)
	if !ok || r.blocks[last].checked == r.losses {
		return out
	}
	if c, lost := r.chain(last); lost {
		out = t.Restore(c, func(uint64) indexer.TierMask { return indexer.Device.Mask() })
		for _, h := range c.Engines {
			if _, wasLost := r.lost[h]; wasLost && t.OnDevice(h) {
				delete(r.lost, h)
				r.blocks[h].copies--
				out.Copies++
			}
		}
	} else {
		r.blocks[last].checked = r.losses
	}
	return out
}

// repeatedAncestor climbs from hash h towards the root, and returns the first repeated block that it finds. The path
// between that block and h has no lost block.
func (t *Translator) repeatedAncestor(h uint64) (last uint64, ok bool) {
	r := t.repeats
	for range maxRunsAbove {
		if r.blocks[h] != nil {
			return h, true
		}
		id := t.blocks.find(h)
		if id == 0 {
			break
		}
		if above := r.deepest[t.blocks.run(id)]; above.pos < t.blocks.pos(id) && r.blocks[above.hash] != nil {
			return above.hash, true
		}
		rec := t.runOf(id)
		if !rec.hasParent {
			break
		}
		h = rec.parent
	}
	return 0, false
}

// chain returns the chain that ends in a repeated block, if it is known up to its root and has a lost block.
func (r *repeats) chain(h uint64) (c Chain, lost bool) {
	for b := r.blocks[h]; b != nil && len(c.Engines) < maxRepeats; b = r.blocks[h] {
		c.Engines = append(c.Engines, h)
		c.Locals = append(c.Locals, b.local)
		_, isLost := r.lost[h]
		lost = lost || isLost
		if b.root {
			slices.Reverse(c.Engines)
			slices.Reverse(c.Locals)
			c.Lora = b.ns.lora
			c.Salt = b.ns.salt
			return c, lost
		}
		h = b.parent
	}
	return Chain{}, false
}
