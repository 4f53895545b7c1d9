package wire

import (
	"encoding/binary"
	"errors"
	"fmt"
	"unsafe"

	"github.com/kvcluster/kvcluster/indexer"
)

// ErrMessage is wrapped by every error about input that violates one of this package's formats.
var ErrMessage = errors.New("malformed replication message")

// Kind is the kind of a message.
type Kind uint8

// The kinds of message. The package comment describes them.
const (
	KindFrame Kind = 1 + iota
	KindResync
	KindOpen
	KindClose
	KindFence
	KindCursor
	KindCarry
	kindPacked     // a packed frame with a full header; decoded as KindFrame
	kindPackedNext // a packed frame with a header relative to the slot's previous one; likewise
)

// String returns the name used in logs.
func (k Kind) String() string {
	if n := [...]string{"", "frame", "resync", "open", "close", "fence", "cursor", "carry"}; int(k) < len(n) && k > 0 {
		return n[k]
	}
	return fmt.Sprintf("kind(%d)", uint8(k))
}

const (
	flagFirst = 1
	flagLast  = 2

	headBytes   = 8
	word        = 8
	frameHeader = 6 // in words; see indexer.Frame

	// MaxPartitions is the maximum number of partitions in one message.
	MaxPartitions = 1 << 16
)

// SlotIncarnation identifies one incarnation of a slot: one run of a rank, which ends with an engine restart or an
// unrecovered loss.
type SlotIncarnation struct {
	Group       indexer.GroupID
	Slot        indexer.Slot
	Incarnation uint64
}

// String formats l for logs and errors.
func (l SlotIncarnation) String() string {
	return fmt.Sprintf("slot %d of group %d, incarnation %d", l.Slot, l.Group, l.Incarnation)
}

// IncarnationOf returns the slot and incarnation that a frame belongs to.
func IncarnationOf(h indexer.Header) SlotIncarnation {
	return SlotIncarnation{h.Group, h.Slot, h.Incarnation}
}

// Cursor is the progress of a slot's stream: the sequence and digest of a batch (rule T3). AssignmentEpoch is the
// assignment epoch under which that batch was ingested.
type Cursor struct {
	SlotIncarnation
	AssignmentEpoch uint64
	Sequence        uint64
	Digest          uint64
}

// Message is a decoded message. Its slices alias the payload if the payload is aligned. The field comments
// list the kinds that set each field.
type Message struct {
	Kind             Kind
	First, Last      bool                  // Resync
	Frame            indexer.Frame         // Frame, Resync; its operations are not validated
	SlotIncarnation                        // all kinds; for Frame and Resync, from the frame's header
	AssignmentEpoch  uint64                // all kinds except Fence
	Sequence         uint64                // Frame, Resync, Cursor
	Digest           uint64                // Cursor
	Token            uint64                // Fence
	Partitions       []indexer.PartitionID // Open, Close, Fence
	AppliedPositions []AppliedPosition     // Carry
}

// Cursor returns the cursor of a KindCursor message.
func (m *Message) Cursor() Cursor {
	return Cursor{m.SlotIncarnation, m.AssignmentEpoch, m.Sequence, m.Digest}
}

// AppendFrame appends a Frame message. Its payload is one word longer than the frame.
func AppendFrame(dst []byte, f indexer.Frame) []byte {
	return appendWords(appendHead(dst, KindFrame, 0, 0), f)
}

// AppendResync appends a Resync message, which is one part of a resync. The first part must begin with a clear of
// all tiers, as the first frame from Rebuild does.
func AppendResync(dst []byte, first, last bool, f indexer.Frame) []byte {
	flags := uint8(0)
	if first {
		flags |= flagFirst
	}
	if last {
		flags |= flagLast
	}
	return appendWords(appendHead(dst, KindResync, flags, 0), f)
}

// AppendOpen appends an Open message for 1 to MaxPartitions partitions.
func AppendOpen(dst []byte, l SlotIncarnation, epoch uint64, partitions []indexer.PartitionID) []byte {
	return appendList(dst, KindOpen, l, epoch, partitions)
}

// AppendClose appends a Close message for 1 to MaxPartitions partitions.
func AppendClose(dst []byte, l SlotIncarnation, epoch uint64, partitions []indexer.PartitionID) []byte {
	return appendList(dst, KindClose, l, epoch, partitions)
}

// AppendFence appends a Fence message for 1 to MaxPartitions partitions.
func AppendFence(dst []byte, token uint64, l SlotIncarnation, partitions []indexer.PartitionID) []byte {
	return appendList(dst, KindFence, l, token, partitions)
}

// AppendCursor appends a Cursor message.
func AppendCursor(dst []byte, c Cursor) []byte {
	dst = appendIncarnation(appendHead(dst, KindCursor, 0, 0), c.SlotIncarnation)
	dst = le.AppendUint64(dst, c.AssignmentEpoch)
	dst = le.AppendUint64(dst, c.Sequence)
	return le.AppendUint64(dst, c.Digest)
}

// AppendCarry appends a Carry message for 1 to MaxPartitions replicas. The sender becomes the writer, under
// epoch, of those that are still at the given positions.
func AppendCarry(dst []byte, l SlotIncarnation, epoch uint64, positions []AppliedPosition) []byte {
	dst = appendIncarnation(appendHead(dst, KindCarry, 0, len(positions)), l)
	dst = le.AppendUint64(dst, epoch)
	for _, c := range positions {
		dst = le.AppendUint64(le.AppendUint64(le.AppendUint64(dst, uint64(c.Partition)), c.AssignmentEpoch), c.Sequence)
	}
	return dst
}

// Decode decodes a payload without session state, so a packed frame must be the first of its session. Only
// the header of a frame is validated. Errors wrap ErrMessage.
//
// The message aliases payload. Decode allocates only for the positions of a Carry, for a packed frame, and
// for a payload that is not aligned to 8 bytes, in which case it allocates at most the payload's size.
func Decode(payload []byte) (Message, error) {
	if isPacked(payload) {
		return new(Decoder).Decode(payload)
	}
	return decode(payload)
}

// Decode decodes the next message of the session.
func (d *Decoder) Decode(payload []byte) (Message, error) {
	if !isPacked(payload) {
		return decode(payload)
	}
	m := Message{Kind: KindFrame}
	f, err := d.unpack(payload)
	if err != nil {
		return Message{}, err
	}
	return m, m.takeFrame(f)
}

func isPacked(payload []byte) bool {
	return len(payload) > 0 && (Kind(payload[0]) == kindPacked || Kind(payload[0]) == kindPackedNext)
}

func decode(payload []byte) (Message, error) {
	if len(payload) < headBytes || len(payload)%word != 0 {
		return Message{}, fmt.Errorf("%w: %d bytes", ErrMessage, len(payload))
	}
	m := Message{Kind: Kind(payload[0])}
	flags, zero, n := payload[1], le.Uint16(payload[2:]), int(le.Uint32(payload[4:]))
	if zero != 0 || flags != 0 && (m.Kind != KindResync || flags > flagFirst|flagLast) {
		return Message{}, fmt.Errorf("%w: %v with flags %#x %#x", ErrMessage, m.Kind, flags, zero)
	}
	body := payload[headBytes:]
	switch m.Kind {
	case KindFrame, KindResync:
		if n != 0 {
			return Message{}, fmt.Errorf("%w: %v with a count of %d", ErrMessage, m.Kind, n)
		}
		m.First, m.Last = flags&flagFirst != 0, flags&flagLast != 0
		return m, m.decodeFrame(body)
	case KindOpen, KindClose, KindFence:
		return m, m.decodeList(body, n)
	case KindCarry:
		return m, m.decodePositions(body, n)
	case KindCursor:
		if n != 0 || len(body) != 5*word {
			return Message{}, fmt.Errorf("%w: cursor of %d bytes", ErrMessage, len(payload))
		}
		m.SlotIncarnation = incarnationAt(body)
		m.AssignmentEpoch, m.Sequence, m.Digest = le.Uint64(body[16:]), le.Uint64(body[24:]), le.Uint64(body[32:])
		return m, nil
	}
	return Message{}, fmt.Errorf("%w: %v", ErrMessage, m.Kind)
}

// clearAll is the encoded operation with which every resync begins.
const clearAll = uint64(indexer.OpClear) | uint64(indexer.AllTiers)<<8

func (m *Message) decodeFrame(body []byte) error {
	if len(body) < frameHeader*word || len(body) > indexer.MaxFrameWords*word {
		return fmt.Errorf("%w: frame of %d bytes", ErrMessage, len(body))
	}
	return m.takeFrame(words(body))
}

func (m *Message) takeFrame(f indexer.Frame) error {
	switch {
	case int(uint32(f[0])) != len(f):
		return fmt.Errorf("%w: frame says %d words, has %d", ErrMessage, uint32(f[0]), len(f))
	case f[2]>>32 != indexer.FrameVersion:
		return fmt.Errorf("%w: frame of format version %d, want %d", ErrMessage, f[2]>>32, indexer.FrameVersion)
	case m.First && (len(f) == frameHeader || f[frameHeader] != clearAll):
		return fmt.Errorf("%w: resync that does not begin with a clear", ErrMessage)
	}
	h := f.Header()
	m.Frame, m.SlotIncarnation, m.AssignmentEpoch, m.Sequence = f, IncarnationOf(h), h.AssignmentEpoch, h.Sequence
	return nil
}

func (m *Message) decodeList(body []byte, n int) error {
	if n == 0 || n > MaxPartitions || len(body) != 3*word+(n+1)/2*word {
		return fmt.Errorf("%w: %v of %d partitions in %d bytes", ErrMessage, m.Kind, n, len(body))
	}
	m.SlotIncarnation = incarnationAt(body)
	if w := le.Uint64(body[16:]); m.Kind == KindFence {
		m.Token = w
	} else {
		m.AssignmentEpoch = w
	}
	list := body[24:]
	if n%2 == 1 && le.Uint32(list[4*n:]) != 0 {
		return fmt.Errorf("%w: %v with bytes behind the last partition", ErrMessage, m.Kind)
	}
	m.Partitions = partitionsAt(list, n)
	return nil
}

func (m *Message) decodePositions(body []byte, n int) error {
	if n == 0 || n > MaxPartitions || len(body) != 3*word+n*3*word {
		return fmt.Errorf("%w: %v of %d replicas in %d bytes", ErrMessage, m.Kind, n, len(body))
	}
	m.SlotIncarnation, m.AssignmentEpoch = incarnationAt(body), le.Uint64(body[16:])
	m.AppliedPositions = make([]AppliedPosition, 0, n)
	for b := body[24:]; len(b) > 0; b = b[3*word:] {
		p := le.Uint64(b)
		if p >= MaxPartitions {
			return fmt.Errorf("%w: %v of partition %d", ErrMessage, m.Kind, p)
		}
		m.AppliedPositions = append(m.AppliedPositions, AppliedPosition{Partition: indexer.PartitionID(p), AssignmentEpoch: le.Uint64(b[8:]), Sequence: le.Uint64(b[16:])})
	}
	return nil
}

var le = binary.LittleEndian

// native is true if this machine is little-endian, so that words need no conversion.
var native = binary.NativeEndian.Uint16([]byte{1, 0}) == 1

func appendHead(dst []byte, k Kind, flags uint8, n int) []byte {
	return le.AppendUint64(dst, uint64(k)|uint64(flags)<<8|uint64(n)<<32)
}

func appendIncarnation(dst []byte, l SlotIncarnation) []byte {
	dst = le.AppendUint64(dst, uint64(l.Group)|uint64(l.Slot)<<32)
	return le.AppendUint64(dst, l.Incarnation)
}

// incarnationAt decodes the 16 bytes that appendIncarnation wrote.
func incarnationAt(b []byte) SlotIncarnation {
	return SlotIncarnation{indexer.GroupID(le.Uint32(b)), indexer.Slot(le.Uint32(b[4:])), le.Uint64(b[8:])}
}

func appendList(dst []byte, k Kind, l SlotIncarnation, w uint64, partitions []indexer.PartitionID) []byte {
	dst = appendIncarnation(appendHead(dst, k, 0, len(partitions)), l)
	dst = le.AppendUint64(dst, w)
	return appendPartitions(dst, partitions)
}

func appendPartitions(dst []byte, partitions []indexer.PartitionID) []byte {
	for _, p := range partitions {
		dst = le.AppendUint32(dst, uint32(p))
	}
	if len(partitions)%2 == 1 {
		dst = le.AppendUint32(dst, 0)
	}
	return dst
}

func partitionsAt(b []byte, n int) []indexer.PartitionID {
	if native && aligned(b, 4) && n > 0 {
		return unsafe.Slice((*indexer.PartitionID)(unsafe.Pointer(unsafe.SliceData(b))), n)
	}
	out := make([]indexer.PartitionID, n)
	for i := range out {
		out[i] = indexer.PartitionID(le.Uint32(b[4*i:]))
	}
	return out
}

func appendWords(dst []byte, w []uint64) []byte {
	if native {
		return append(dst, bytesOf(w)...)
	}
	for _, v := range w {
		dst = le.AppendUint64(dst, v)
	}
	return dst
}

// words returns b as words. The result aliases b if alignment and byte order allow, and is a copy otherwise.
func words(b []byte) []uint64 {
	n := len(b) / word
	if native && aligned(b, word) && n > 0 {
		return unsafe.Slice((*uint64)(unsafe.Pointer(unsafe.SliceData(b))), n)
	}
	out := make([]uint64, n)
	for i := range out {
		out[i] = le.Uint64(b[word*i:])
	}
	return out
}

func aligned(b []byte, to uintptr) bool {
	return uintptr(unsafe.Pointer(unsafe.SliceData(b)))%to == 0
}
