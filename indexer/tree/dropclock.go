package tree

import "github.com/kvcluster/kvcluster/indexer"

// dropClock is the log of recent drops and clears against which readers validate a walk.
//
// A reader might read a chain before a drop, and its child after a later store. It would then report a depth
// that the slot never held at one time. To detect this, the reader loads now before and after the walk, and
// examines the drops that ended in between. The result is invalid only if a slot in it lost blocks in a chain
// on the path. A drop that is still in progress can be ignored, because the slot held all the reported blocks
// when it began.
//
//	now 2k      k drops have ended
//	    2k + 1  k drops have ended, and drop k is in progress
//	recent[k]   slot (16) | chainBit of each affected chain (48)
type dropClock struct {
	now     uint64              // written by the lane, loaded by readers
	recent  [recentDrops]uint64 // indexed by drop number modulo recentDrops; shared like now
	pending uint64              // entry of the drop in progress; private to the lane
}

// recentDrops is the length of the log, a power of two. A query takes about a microsecond and a drop some
// tenths of one, so few drops overlap a query.
const recentDrops = 256

const dropSlots = 1 << 16

func (d *dropClock) begin(slot uint32) {
	d.pending = uint64(slot % dropSlots)
	store(&d.now, d.now+1)
}

// addChain records that the drop in progress affects a chain.
func (d *dropClock) addChain(chain ref) { d.pending |= chainBit(chain) }

// end completes the drop. It stores the entry before it advances the clock, so a reader that sees any later
// write of the lane also sees the entry.
func (d *dropClock) end() {
	now := d.now
	store(&d.recent[now/2%recentDrops], d.pending)
	store(&d.now, now+1)
}

// chainBit hashes a chain to one of the 48 high bits. A collision only causes an unnecessary retry.
func chainBit(chain ref) uint64 {
	return dropSlots << (uint64(uint32(chain)*0x9e3779b1) * 48 >> 32)
}

// validate reports whether the walk's result was true at one instant. from is the drop clock at the start of the
// walk.
func (r *Reader) validate(l *Lane, from uint64, out *indexer.Sets) bool {
	d := &l.drops
	first, end := from/2, load(&d.now)/2
	if first == end {
		return true
	}
	path := uint64(0)
	for i := range r.hops {
		path |= chainBit(r.hops[i].chain)
	}
	for k := first; k < end && k-first < recentDrops; k++ {
		if e := load(&d.recent[k%recentDrops]); e&path != 0 && containsSlot(out, e%dropSlots) {
			return false
		}
	}
	return load(&d.now)/2-first < recentDrops // otherwise the entries may have been overwritten
}

// containsSlot reports whether out has a row for the slot, modulo dropSlots.
func containsSlot(out *indexer.Sets, slot uint64) bool {
	for _, table := range [...]indexer.Table{out.Scores, out.Own} {
		for i := range table {
			if uint64(table[i].Word)%(dropSlots/64) == slot/64 && table[i].Bits>>(slot%64)&1 != 0 {
				return true
			}
		}
	}
	return false
}
