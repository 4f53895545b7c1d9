package pacedfleet

import (
	"encoding/binary"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
)

// chunkBatches is small, because all workers begin a chunk at about the same time.
const chunkBatches = 64

// replayLog has the latest batches of a worker. A fleet keeps millions, and would stall if it had to copy them or
// the garbage collector had to scan them. They are therefore packed into small chunks without pointers.
type replayLog struct {
	chunks  []logChunk // oldest first; all but the last are full
	dropped int        // batches at the start of the first chunk
	length  int        // without those
}

type logChunk struct {
	batches []keptBatch
	updates []byte
}

// keptBatch is encoded again for each replay, which keeps the log small.
type keptBatch struct {
	sequence uint64
	micros   int64 // its Unix timestamp
	size     int   // of its payload
	offset   int   // of its update in the chunk
	replayed bool
}

func (l *replayLog) add(sequence uint64, u *update, at time.Time, size int) {
	if (l.dropped+l.length)%chunkBatches == 0 {
		l.chunks = append(l.chunks, logChunk{batches: make([]keptBatch, 0, chunkBatches)})
	}
	c := &l.chunks[len(l.chunks)-1]
	c.batches = append(c.batches, keptBatch{sequence: sequence, micros: at.UnixMicro(), size: size, offset: len(c.updates)})
	c.updates = packUpdate(c.updates, u)
	l.length++
}

// trim drops all but the latest n batches.
func (l *replayLog) trim(n int) {
	excess := max(0, l.length-n)
	l.dropped += excess
	l.length -= excess
	for ; l.dropped >= chunkBatches; l.dropped -= chunkBatches {
		l.chunks[0] = logChunk{}
		l.chunks = l.chunks[1:]
	}
}

// from calls visit for each batch from a sequence number on.
func (l *replayLog) from(sequence uint64, visit func(*keptBatch, update)) {
	for i := l.dropped; i < l.dropped+l.length; i++ {
		c := &l.chunks[i/chunkBatches]
		if b := &c.batches[i%chunkBatches]; b.sequence >= sequence {
			packed := packedUpdate(c.updates[b.offset:])
			visit(b, packed.update())
		}
	}
}

func packUpdate(b []byte, u *update) []byte {
	b = packInts(b, int(u.tier), len(u.removed))
	for i := range u.removed {
		b = packSpan(b, &u.removed[i])
	}
	return packSpan(b, &u.stored)
}

func packSpan(b []byte, s *span) []byte {
	b = packInts(b, s.start, s.from, s.to, len(s.kept))
	for _, r := range s.kept {
		b = packInts(b, r.from, r.to)
	}
	b = binary.AppendUvarint(b, s.marker)
	b = binary.AppendUvarint(b, s.below)
	b = packInts(b, len(s.hashes))
	for _, hash := range s.hashes {
		b = binary.AppendUvarint(b, hash)
	}
	return b
}

func packInts(b []byte, values ...int) []byte {
	for _, v := range values {
		b = binary.AppendUvarint(b, uint64(v))
	}
	return b
}

// packedUpdate is the unread part of what packUpdate has written.
type packedUpdate []byte

func (p *packedUpdate) update() update {
	u := update{tier: indexer.Tier(p.int())}
	for range p.int() {
		u.removed = append(u.removed, p.span())
	}
	u.stored = p.span()
	return u
}

func (p *packedUpdate) span() span {
	s := span{start: p.int(), from: p.int(), to: p.int()}
	for range p.int() {
		s.kept = append(s.kept, blockRange{p.int(), p.int()})
	}
	s.marker = p.uint64()
	s.below = p.uint64()
	for range p.int() {
		s.hashes = append(s.hashes, p.uint64())
	}
	return s
}

func (p *packedUpdate) int() int { return int(p.uint64()) }

func (p *packedUpdate) uint64() uint64 {
	v, n := binary.Uvarint(*p)
	*p = (*p)[n:]
	return v
}
