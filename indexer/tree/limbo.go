package tree

// This file implements epoch-based reclamation. An object that readers may still hold is retired: it is queued
// in limbo with the lane's current epoch. The lane advances its epoch periodically, and frees an object once
// every pinned reader has pinned a later epoch. The lane does this in small batches, and queries never free
// memory.

const (
	// forTrim marks an entry that frees no memory but refers to a trimmed chain. When the entry is reclaimed, no
	// reader can confuse new blocks with the trimmed ones, so the chain may grow again.
	forTrim = numPurposes

	// reclaimTicks is the number of operations between two calls of reclaim.
	reclaimTicks = 32
	// reclaimBudget limits the objects that one call of reclaim frees, so that no frame is delayed for long.
	// It is several times the average number that reclaimTicks operations retire.
	reclaimBudget = 512
)

// limbo is the FIFO queue of retired objects. It is private to the lane, and is stored in a linked list of arena
// blocks. Each block has a header unit followed by entries of one unit:
//
//	header  next block ref (32), then an unused word
//	entry   purpose (8) | epoch (56), then ref (32) | units (32)
type limbo struct {
	first, last ref    // oldest and newest block; 0 = the queue is empty
	from, to    uint32 // next entry to free in first, and to write in last
	bytes       uint64 // total size of the queued objects
	objects     uint64 // queued entries
}

const (
	limboEntries = 511
	limboUnits   = 1 + limboEntries
)

// retire queues an object to be freed once all readers that may hold it have unpinned.
func (l *Lane) retire(r ref, units uint32, p purpose) {
	q := &l.limbo
	if q.last == 0 || q.to == limboEntries {
		next := l.arena.alloc(limboUnits, forLimbo)
		*l.arena.word(next, 0) = 0
		if q.last == 0 {
			q.first, q.from = next, 0
		} else {
			*l.arena.word(q.last, 0) = uint64(next)
		}
		q.last, q.to = next, 0
	}
	w := l.arena.words(q.last+1+ref(q.to), 2)
	w[0], w[1] = l.epoch.Load()<<8|uint64(p), pack(uint32(r), units)
	q.to++
	q.objects++
	q.bytes += retiredBytes(units, p)
}

func retiredBytes(units uint32, p purpose) uint64 {
	switch p {
	case forChains:
		return 64 + sideBytes
	case forTrim:
		return 0
	}
	return uint64(roundUp(units)) * unitBytes
}

// reclaim advances the epoch and frees up to budget retired objects that no reader can hold. Above half of
// LimboLimit, it frees eight times as many.
func (l *Lane) reclaim(budget int) {
	l.ticks = 0
	q := &l.limbo
	if q.objects > 0 {
		l.epoch.Add(1)
		now := l.epoch.Load()
		safe := l.pins.oldest(l.id, now)
		l.steps += uint64(len(*l.pins.all.Load()))
		if oldest := *l.arena.word(q.first+1+ref(q.from), 0) >> 8; q.bytes > l.cfg.LimboLimit && oldest >= safe {
			// A stalled reader keeps more than LimboLimit from being freed. Revoke its pin, which makes it
			// discard its result and retry.
			l.revoked += l.pins.revoke(l.id, now)
			safe = l.pins.oldest(l.id, now)
		}
		if q.bytes > l.cfg.LimboLimit/2 {
			budget *= 8
		}
		for ; q.objects > 0 && budget > 0; budget-- {
			w := l.arena.words(q.first+1+ref(q.from), 2)
			if w[0]>>8 >= safe {
				break
			}
			l.free(ref(w[1]), hi(w[1]), purpose(w[0]))
		}
	}
	l.arena.shrink(4)
}

// free frees the object of the oldest limbo entry, which the arguments describe, and removes the entry.
func (l *Lane) free(r ref, units uint32, p purpose) {
	q := &l.limbo
	switch p {
	case forChains:
		l.arena.releaseChain(r)
	case forTrim:
		l.arena.side(r).removeTrim()
	default:
		l.arena.release(r, units, p)
	}
	q.bytes -= retiredBytes(units, p)
	q.objects--
	if q.from++; q.from == limboEntries || q.objects == 0 {
		next := ref(*l.arena.word(q.first, 0))
		l.arena.release(q.first, limboUnits, forLimbo)
		if q.first, q.from = next, 0; next == 0 {
			q.last, q.to = 0, 0
		}
	}
}
