package wire

import (
	"errors"
	"fmt"
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
)

// ErrTooLarge means that a dump exceeds a size limit.
var ErrTooLarge = errors.New("dump too large")

// maxPathWords limits the total length of the runs in one decoded replica to 512 MiB of hashes. The path
// above a run does not count, because runs share it in memory as they do on the wire.
const maxPathWords = 1 << 26

// Replica is the dump of one replica.
type Replica struct {
	Partition indexer.PartitionID
	// Open is true if the replica was complete up to its applied position. Otherwise the fields below are zero.
	Open                      bool
	AssignmentEpoch, Sequence uint64 // the applied position: assignment epoch and sequence
	Extents                   []indexer.Extent
}

// AppendReplica appends the dump of one replica. A dump is a concatenation of any number of these.
func AppendReplica(dst []byte, c Replica) []byte {
	e := NewEncoder(dst, c.Partition)
	if !c.Open {
		return e.Closed()
	}
	e.addAll(c.Extents)
	return e.Open(c.AssignmentEpoch, c.Sequence)
}

// DecodeReplicas decodes a concatenation of AppendReplica outputs. The result may alias b.
func DecodeReplicas(b []byte) (out []Replica, err error) {
	const head = 4 * word
	out = slices.Grow(out, min(len(b)/head, 256)) // the default number of partitions
	for len(b) > 0 {
		if len(b) < head {
			return nil, fmt.Errorf("%w: dump ends with %d bytes", ErrMessage, len(b))
		}
		w, n := le.Uint64(b), le.Uint64(b[24:])
		c := Replica{Partition: indexer.PartitionID(uint32(w)), Open: w>>32 == 1, AssignmentEpoch: le.Uint64(b[8:]), Sequence: le.Uint64(b[16:])}
		if w>>33 != 0 || n > uint64(len(b)-head) || !c.Open && n+c.AssignmentEpoch+c.Sequence != 0 {
			return nil, fmt.Errorf("%w: dump of partition %d: %d bytes of %d, flags %#x", ErrMessage, c.Partition, len(b), n, w>>32)
		}
		if c.Extents, err = DecodeExtents(b[head : head+n]); err != nil {
			return nil, fmt.Errorf("dump of partition %d: %w", c.Partition, err)
		}
		out = append(out, c)
		b = b[head+n:]
	}
	return out, nil
}

// extentReader decodes the runs of one replica. Encoder describes the format.
type extentReader struct {
	words   []uint64        // the remaining input
	paths   []*indexer.Path // full path of each run decoded so far
	last    indexer.Run     // number of the previous run
	anchors []uint64        // anchor of each entry of paths
	total   int             // total length of the runs so far, checked against maxPathWords
}

// DecodeExtents decodes the extents of one replica. Errors wrap ErrMessage, or ErrTooLarge if the runs'
// own blocks exceed 512 MiB of hashes. The hashes alias b if b is aligned to 8 bytes.
func DecodeExtents(b []byte) ([]indexer.Extent, error) {
	if len(b)%word != 0 {
		return nil, fmt.Errorf("%w: dump of %d bytes", ErrMessage, len(b))
	}
	r := extentReader{words: words(b)}
	var out []indexer.Extent
	for len(r.words) > 0 {
		var err error
		if out, err = r.run(out); err != nil {
			return nil, fmt.Errorf("run %d of a dump: %w", len(r.paths), err)
		}
	}
	return out, nil
}

// mark decodes the optional mark and note of a run, as indicated by flags.
func (r *extentReader) mark(flags uint64) (m indexer.Mark, err error) {
	n := 0
	if flags&runMarked != 0 {
		n = 1
	}
	if flags&runNoted != 0 {
		n += len(m.Note)
	}
	bad := func() (indexer.Mark, error) {
		return m, fmt.Errorf("%w: mark of %d words, flags %d, %d words left", ErrMessage, n, flags>>62, len(r.words))
	}
	if len(r.words) < n || n == len(m.Note) {
		return bad()
	}
	if n > 0 {
		if m.Set, m.Tag = true, uint16(r.words[0]); r.words[0]>>16 != 0 {
			return bad()
		}
		if n > 1 {
			if copy(m.Note[:], r.words[1:]); m.Note == [2]uint64{} {
				return bad()
			}
		}
	}
	r.words = r.words[n:]
	return m, nil
}

// run decodes one run and appends its extents to out.
func (r *extentReader) run(out []indexer.Extent) ([]indexer.Extent, error) {
	if len(r.words) < 4 {
		return nil, fmt.Errorf("%w: %d words", ErrMessage, len(r.words))
	}
	run, count, flags := indexer.Run(r.words[0]), int(r.words[0]&^(runMarked|runNoted)>>32), r.words[0]
	ref, shared := int(uint32(r.words[1])), int(r.words[1]>>32)
	anchor, fresh := r.words[2], r.words[3]
	r.words = r.words[4:]
	mark, err := r.mark(flags)
	if err != nil {
		return nil, err
	}
	if len(r.paths) > 0 && run == r.last {
		return nil, fmt.Errorf("%w: run %d comes twice", ErrMessage, run)
	}
	r.last = run
	if fresh > uint64(len(r.words)) || count == 0 || count > len(r.words)/3 {
		return nil, fmt.Errorf("%w: %d extents and %d blocks in %d words", ErrMessage, count, fresh, len(r.words))
	}
	if ref > len(r.paths) || ref == 0 && shared != 0 || ref > 0 && (shared > r.paths[ref-1].Len() || anchor != r.anchors[ref-1]) {
		return nil, fmt.Errorf("%w: %d blocks in common with run %d", ErrMessage, shared, ref-1)
	}
	var full *indexer.Path
	if ref > 0 {
		full = r.paths[ref-1].Cut(shared)
	}
	full = indexer.NewPath(full, r.words[:fresh:fresh])
	r.words = r.words[fresh:]
	r.paths, r.anchors = append(r.paths, full), append(r.anchors, anchor)

	first, end := len(out), 0
	for range count {
		if len(r.words) < 2 {
			return nil, fmt.Errorf("%w: extent of %d words", ErrMessage, len(r.words))
		}
		w, engine := r.words[0], r.words[1]
		start, n, tiers := int(uint16(w)), int(uint16(w>>16))+1, indexer.TierMask(w>>32)
		r.words = r.words[2:]
		if w>>40 != 0 || tiers == 0 || tiers >= 1<<indexer.NumTiers || start < end || start+n > indexer.MaxRunLength || n > len(r.words) {
			return nil, fmt.Errorf("%w: extent %#x in %d words, after position %d", ErrMessage, w, len(r.words), end)
		}
		s := indexer.Extent{Run: run, Start: uint32(start), Tiers: tiers, Anchor: anchor, Engines: r.words[:n:n], Mark: mark}
		s.Parent.Engine = engine
		out = append(out, s)
		r.words = r.words[n:]
		end = start + n
	}
	if end > full.Len() {
		return nil, fmt.Errorf("%w: path of %d blocks to position %d", ErrMessage, full.Len(), end)
	}
	if r.total += end; r.total > maxPathWords {
		return nil, fmt.Errorf("%w: runs of %d blocks", ErrTooLarge, r.total)
	}
	above, own := full.Cut(full.Len()-end), full.Last(end)
	for i := first; i < len(out); i++ {
		s := &out[i]
		from, to := int(s.Start), int(s.Start)+len(s.Engines)
		s.Path, s.Locals = indexer.NewPath(above, own[:from:from]), own[from:to:to]
		if s.Parent.Root = s.Path == nil; s.Parent.Root && s.Parent.Engine != 0 {
			return nil, fmt.Errorf("%w: engine hash above the root", ErrMessage)
		}
	}
	return out, nil
}
