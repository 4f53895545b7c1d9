package snapshot

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/zeebo/xxh3"
)

// scan reads and verifies a whole snapshot. It calls head first, and then visit for each slot. visit must not
// retain the dump. The visited slots are valid only if scan returns nil, because a later part may be missing.
// A dump whose size admit rejects is only verified, and its slot is visited without it.
//
// Errors wrap ErrDamaged or ErrVersion, or come from in, head or visit. Memory use is that of the largest record.
func scan(in io.Reader, head func(Header) error, admit func(bytes int) bool, visit func(Slot) error) error {
	r := reader{in: bufio.NewReaderSize(in, 64<<10)}
	h, err := r.head()
	if err != nil {
		return err
	}
	if err := head(h); err != nil {
		return err
	}
	begin, records, replicas := r.offset, uint64(0), uint64(0)
	for {
		end := r.offset
		if err := r.readMore(word); err != nil {
			return err
		}
		switch le.Uint64(r.part) & 0xffff_ffff {
		case partRecord:
		case partFoot:
			if err := r.readMore(footBytes - word); err != nil {
				return err
			}
			if err := r.verifyChecksum("foot"); err != nil {
				return err
			}
			if !bytes.Equal(r.part[:footBytes], appendFoot(nil, records, replicas, end-begin)) {
				return fmt.Errorf("%w: the foot counts other records than there are", ErrDamaged)
			}
			if _, err := r.in.ReadByte(); !errors.Is(err, io.EOF) {
				return fmt.Errorf("%w: there is something behind the foot", ErrDamaged)
			}
			return nil
		default:
			return fmt.Errorf("%w: no record at byte %d", ErrDamaged, end)
		}
		s, err := r.record(admit)
		if err != nil {
			return err
		}
		records++
		replicas += uint64(s.Replicas)
		if err := visit(s); err != nil {
			return err
		}
	}
}

// reader reads a file one part (head, record or foot) at a time.
type reader struct {
	in     *bufio.Reader
	part   []byte // the bytes of the current part read so far
	offset int64  // file offset of the current part
}

// maxReadStep and the bytes read so far limit each growth of the buffer, so that a corrupt length cannot cause a
// large allocation.
const maxReadStep = 4 << 20

// readMore appends the next n bytes of the file to the current part.
func (r *reader) readMore(n int) error {
	for n > 0 {
		k, at := min(n, maxReadStep), len(r.part)
		if cap(r.part)-at < k {
			r.part = slices.Grow(r.part, max(k, min(n, at))+word)
		}
		r.part = r.part[:at+k]
		if _, err := io.ReadFull(r.in, r.part[at:]); err != nil {
			if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
				return fmt.Errorf("%w: it is cut off in the part at byte %d", ErrDamaged, r.offset)
			}
			return err
		}
		n -= k
	}
	return nil
}

// verifyChecksum reads and verifies the current part's checksum, and advances offset to the next part.
func (r *reader) verifyChecksum(what string) error {
	return r.endPart(what, checksum(r.part, r.offset), 0)
}

// endPart is verifyChecksum for a part with the given sum, of which skipped bytes are not in r.part.
func (r *reader) endPart(what string, sum uint64, skipped int) error {
	n := len(r.part)
	if err := r.readMore(word); err != nil {
		return err
	}
	if sum != le.Uint64(r.part[n:]) {
		return fmt.Errorf("%w: the checksum of the %s at byte %d is wrong", ErrDamaged, what, r.offset)
	}
	r.offset += int64(len(r.part) + skipped)
	return nil
}

func (r *reader) head() (h Header, err error) {
	if err := r.readMore(headFixed); err != nil {
		return h, err
	}
	if string(r.part[:len(magic)]) != magic {
		return h, fmt.Errorf("%w: it does not begin like a snapshot", ErrDamaged)
	}
	w := le.Uint64(r.part[len(magic):])
	if v := uint32(w); v != version {
		return h, fmt.Errorf("%w: format %d, this program knows %d", ErrVersion, v, version)
	}
	n := int(w >> 32)
	if n < fieldsHead || n > maxFields || n%word != 0 {
		return h, fmt.Errorf("%w: a head of %d bytes", ErrDamaged, n)
	}
	if err := r.readMore(n); err != nil {
		return h, err
	}
	if err := r.verifyChecksum("head"); err != nil {
		return h, err
	}
	h, err = decodeFields(r.part[headFixed : headFixed+n])
	r.part = r.part[:0]
	return h, err
}

// record reads a record whose first word is already in r.part.
func (r *reader) record(admit func(bytes int) bool) (s Slot, err error) {
	if err := r.readMore(recordHead - word); err != nil {
		return s, err
	}
	w := func(i int) uint64 { return le.Uint64(r.part[i*word:]) }
	n := w(1)
	if n > MaxSlotBytes || n%word != 0 {
		return s, fmt.Errorf("%w: a dump of %d bytes at byte %d", ErrDamaged, n, r.offset)
	}
	if admit(int(n)) {
		s.Dump, err = r.readDump(int(n))
	} else {
		err = r.skipDump(int(n))
	}
	if err != nil {
		return s, err
	}
	s.Replicas = int(w(0) >> 32)
	s.Group, s.Slot, s.Incarnation = groupOf(w(2)), slotOf(w(2)), w(3)
	if s.Cursor.Incarnation = w(4); s.Cursor.Incarnation != 0 {
		s.Cursor.Group, s.Cursor.Slot = s.Group, s.Slot
		s.Cursor.AssignmentEpoch, s.Cursor.Sequence, s.Cursor.Digest = w(5), w(6), w(7)
	}
	r.part = r.part[:0]
	return s, nil
}

// readDump reads and verifies the remainder of a record.
func (r *reader) readDump(n int) ([]byte, error) {
	if err := r.readMore(n); err != nil {
		return nil, err
	}
	err := r.verifyChecksum("record")
	return r.part[recordHead:][:n], err
}

// skipDump is readDump in constant memory.
func (r *reader) skipDump(n int) error {
	sum := xxh3.NewSeed(uint64(r.offset))
	_, _ = sum.Write(r.part)
	for left := n; left > 0; left -= r.in.Size() {
		if err := r.readMore(min(left, r.in.Size())); err != nil {
			return err
		}
		_, _ = sum.Write(r.part[recordHead:])
		r.part = r.part[:recordHead]
	}
	return r.endPart("record", sum.Sum64(), n)
}
