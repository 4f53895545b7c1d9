package tree

import (
	"fmt"

	"github.com/kvcluster/kvcluster/indexer"
)

// place is a point between two positions: after the first off blocks of a chain.
type place struct {
	chain ref
	off   uint32
}

// storeRun applies a store. The store either creates a run or extends one at its last live name.
func (l *Lane) storeRun(t *tree, c *replicaRecord, op *indexer.Op) error {
	run := uint32(op.Run)
	p := l.findRun(c, run)
	var at place
	if op.Start > 0 {
		if p == nil {
			return fmt.Errorf("extension of run %d at %d: %w", run, op.Start, indexer.ErrUnknownName)
		}
		all := l.pieces(p)
		last := all[len(all)-1]
		if last.end() != op.Start {
			return fmt.Errorf("extension of run %d at %d, which ends at %d: %w", run, op.Start, last.end(), indexer.ErrUnknownName)
		}
		at = place{last.chain(), last.off() + last.n()}
	} else {
		if p != nil {
			return fmt.Errorf("store of run %d, which has live names: %w", run, indexer.ErrUnknownName)
		}
		switch op.Parent.Kind {
		case indexer.ParentRoot:
			at = place{l.rootOf(t, op.Parent.Anchor), 0}
		case indexer.ParentName:
			var ok bool
			if at, ok = l.placeAfter(c, uint32(op.Parent.Run), op.Parent.Pos); !ok {
				return fmt.Errorf("parent %d of run %d: %w", op.Parent.Pos, op.Parent.Run, indexer.ErrUnknownName)
			}
		}
		p = l.makeRun(c, run, op)
	}
	locals, engines, pos := op.Locals, op.Engines, op.Start
	for len(locals) > 0 {
		from, n, engine := l.storeExtent(c, at, op.Tier, locals, engines)
		l.addNames(p, from, uint32(n), pos, op.Tier.Mask(), engines[:n], engine)
		locals, engines, pos = locals[n:], engines[n:], pos+uint32(n)
		at = place{from.chain, from.off + uint32(n)}
	}
	return nil
}

// placeAfter returns the place after position pos of a run, or false if the name is unknown. The name may be
// dead if a later name of the run is live, because it is then on the path to that name. A translator never
// uses a parent beyond the run's last live name, because such a block is not in its map (rule N1).
func (l *Lane) placeAfter(c *replicaRecord, run, pos uint32) (place, bool) {
	p := l.findRun(c, run)
	if p == nil {
		return place{}, false
	}
	all := l.pieces(p)
	i := pieceAt(all, pos)
	if i == len(all) {
		return place{}, false
	}
	at := place{all[i].chain(), all[i].off()}
	if pos >= all[i].pos() {
		at.off += pos - all[i].pos() + 1
		return at, true
	}
	return l.moveUp(at, all[i].pos()-pos-1), true
}

// moveUp returns the place n blocks closer to the root. It returns the place before a chain's first block as a
// place in the parent.
func (l *Lane) moveUp(at place, n uint32) place {
	for n >= at.off {
		h := l.arena.header(at.chain)
		if h.isRoot() {
			break
		}
		n -= at.off
		at = place{h.parent(), h.fork()}
	}
	at.off -= n
	return at
}

// storeExtent stores the longest prefix of the blocks that fits in one chain. In order, it tries to match
// existing blocks, to extend the chain, and to create a child. It returns the start and length of the stored
// range, and whether the engine hashes agree with the chain's.
func (l *Lane) storeExtent(c *replicaRecord, at place, tier indexer.Tier, locals, engines []uint64) (from place, n int, agree bool) {
	h := l.arena.header(at.chain)
	length := h.length()
	if at.off < length {
		ownLocals, ownEngines := l.columns(h.content(), h.capacity())
		prefetchWords(ownLocals[at.off:length], len(locals))
		if !l.cfg.OmitEngines {
			prefetchWords(ownEngines[at.off:], len(locals))
		}
		if n = commonPrefix(ownLocals[at.off:length], locals); n > 0 {
			agree = l.cfg.OmitEngines || commonPrefix(ownEngines[at.off:], engines[:n]) == n
			l.coverRange(c, at.chain, tier, at.off, uint32(n), length)
			return at, n, agree
		}
	}
	hash := l.childHash(at.chain, at.off, locals[0])
	if h[hCoverage]&filterBit(hash) != 0 || h.isRoot() {
		l.prefetchBucket(hash) // a new child changes the summary too
		if child := l.findChild(at.chain, at.off, locals[0], hash); child != 0 {
			return l.storeExtent(c, place{child, 0}, tier, locals, engines)
		}
	}
	if at.off == length && length > 0 && length < maxChain && tier == indexer.Device && l.mayAppend(at.chain, h, c.slot()) {
		n = min(len(locals), int(maxChain-length))
		l.appendContent(at.chain, locals[:n], engines[:n])
		l.coverRange(c, at.chain, tier, length, uint32(n), length+uint32(n))
		return at, n, true
	}
	n = min(len(locals), maxChain)
	child := l.newChain(at, hash, locals[:n], engines[:n])
	l.coverRange(c, child, tier, 0, uint32(n), uint32(n))
	return place{child, 0}, n, true
}

// compareWords is the size of the arrays that commonPrefix lets the runtime compare, which uses vector instructions.
const compareWords = 64

func commonPrefix(a, b []uint64) int {
	n := min(len(a), len(b))
	a, b = a[:n], b[:n]
	i := 0
	for i+compareWords <= n && *(*[compareWords]uint64)(a[i:]) == *(*[compareWords]uint64)(b[i:]) {
		i += compareWords
	}
	for ; i+4 <= n; i += 4 {
		x, y := (*[4]uint64)(a[i:]), (*[4]uint64)(b[i:])
		if (x[0]^y[0])|(x[1]^y[1])|(x[2]^y[2])|(x[3]^y[3]) != 0 {
			break
		}
	}
	for i < n && a[i] == b[i] {
		i++
	}
	return i
}

// addNames appends n names to a run. Unless agree is set, their engine hashes are stored in a separate column.
func (l *Lane) addNames(p *piece, at place, n, pos uint32, m indexer.TierMask, engines []uint64, agree bool) {
	if agree {
		l.appendPiece(p, makePiece(at.chain, at.off, n, pos, m, 0))
		return
	}
	own, fresh := l.ownEngines(p, pos, engines)
	l.appendPiece(p, makePiece(at.chain, at.off, n, pos, m, own))
	if all := l.pieces(p); !fresh && all[len(all)-1].pos() == pos {
		l.engineColumn(own)[0] += engineRef
	}
}
