package wire

import (
	"context"
	"fmt"
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
)

// RPC methods between nodes.
const (
	// MethodDump fetches part of a dump: DumpRequest -> Chunk. It blocks until the Fence message with the
	// same token has arrived.
	MethodDump = "copy.dump"
	// MethodPeek creates a dump without a fence: PeekRequest -> Chunk. MethodDump fetches the remaining
	// chunks with the token of the first.
	MethodPeek = "copy.peek"
	// MethodAdopt fences older assignment epochs and returns applied positions: AdoptRequest -> AppliedPositions.
	MethodAdopt = "copy.adopt"
	// MethodResyncRequest asks a slot's ingest node to resync a replica that the caller had to close:
	// frame header (AppendResyncRequest) -> empty response. cluster/replication/send serves it.
	MethodResyncRequest = "copy.refill"
)

// DumpRequest requests the chunk of a dump that begins at a byte offset.
type DumpRequest struct {
	Token  uint64
	Offset uint64
}

// Append appends the encoded request to dst.
func (r DumpRequest) Append(dst []byte) []byte {
	return le.AppendUint64(le.AppendUint64(dst, r.Token), r.Offset)
}

// DecodeDumpRequest decodes the output of DumpRequest.Append.
func DecodeDumpRequest(b []byte) (DumpRequest, error) {
	if len(b) != 2*word {
		return DumpRequest{}, fmt.Errorf("%w: dump request of %d bytes", ErrMessage, len(b))
	}
	return DumpRequest{le.Uint64(b), le.Uint64(b[8:])}, nil
}

// Chunk is a part of a dump.
type Chunk struct {
	Token uint64 // identifies the dump
	Total uint64 // size of the whole dump in bytes
	Bytes []byte
}

// Append appends the encoded chunk to dst.
func (c Chunk) Append(dst []byte) []byte {
	return append(le.AppendUint64(le.AppendUint64(dst, c.Token), c.Total), c.Bytes...)
}

// DecodeChunk decodes the output of Chunk.Append. The result's Bytes alias b.
func DecodeChunk(b []byte) (Chunk, error) {
	if len(b) < 2*word {
		return Chunk{}, fmt.Errorf("%w: chunk of %d bytes", ErrMessage, len(b))
	}
	c := Chunk{le.Uint64(b), le.Uint64(b[8:]), b[16:]}
	if uint64(len(c.Bytes)) > c.Total {
		return Chunk{}, fmt.Errorf("%w: chunk of %d bytes in a dump of %d", ErrMessage, len(c.Bytes), c.Total)
	}
	return c, nil
}

// PeekRequest requests a dump of the current content of a slot's replicas.
type PeekRequest struct {
	SlotIncarnation
	// Partitions selects the replicas. Empty selects all that are in sync at the node.
	Partitions []indexer.PartitionID
}

// Append appends the encoded request to dst.
func (r PeekRequest) Append(dst []byte) []byte {
	dst = le.AppendUint64(appendIncarnation(dst, r.SlotIncarnation), uint64(len(r.Partitions)))
	return appendPartitions(dst, r.Partitions)
}

// DecodePeekRequest decodes the output of PeekRequest.Append.
func DecodePeekRequest(b []byte) (PeekRequest, error) {
	if len(b) < 3*word {
		return PeekRequest{}, fmt.Errorf("%w: peek request of %d bytes", ErrMessage, len(b))
	}
	n := le.Uint64(b[16:])
	if n > MaxPartitions || uint64(len(b)) != 3*word+(n+1)/2*word {
		return PeekRequest{}, fmt.Errorf("%w: peek request for %d partitions in %d bytes", ErrMessage, n, len(b))
	}
	return PeekRequest{incarnationAt(b), partitionsAt(b[24:], int(n))}, nil
}

// AdoptRequest announces that the sender ingests a slot under a new assignment epoch.
type AdoptRequest struct {
	SlotIncarnation
	AssignmentEpoch uint64
}

// Append appends the encoded request to dst.
func (r AdoptRequest) Append(dst []byte) []byte {
	return le.AppendUint64(appendIncarnation(dst, r.SlotIncarnation), r.AssignmentEpoch)
}

// DecodeAdoptRequest decodes the output of AdoptRequest.Append.
func DecodeAdoptRequest(b []byte) (AdoptRequest, error) {
	if len(b) != 3*word {
		return AdoptRequest{}, fmt.Errorf("%w: adopt request of %d bytes", ErrMessage, len(b))
	}
	return AdoptRequest{incarnationAt(b), le.Uint64(b[16:])}, nil
}

// AppliedPosition is the applied position of a replica: the assignment epoch and sequence of its last frame.
type AppliedPosition struct {
	Partition indexer.PartitionID
	// Current is true if the replica has every batch that was acknowledged in its epoch. Otherwise it is complete
	// only up to this position, and its ingest node may have continued without it.
	Current         bool
	AssignmentEpoch uint64
	Sequence        uint64
}

// AppliedPositions lists the applied positions of one slot's replicas at one node. It omits replicas that are not
// complete up to a position.
type AppliedPositions struct {
	// Cursor is the last cursor that the node received; its Incarnation is 0 if there is none. The listed
	// replicas contain all batches up to it.
	Cursor   Cursor
	Replicas []AppliedPosition
}

// Append appends the encoded positions and cursor to dst.
func (l AppliedPositions) Append(dst []byte) []byte {
	dst = appendIncarnation(slices.Grow(dst, (6+3*len(l.Replicas))*word), l.Cursor.SlotIncarnation)
	for _, w := range []uint64{l.Cursor.AssignmentEpoch, l.Cursor.Sequence, l.Cursor.Digest, uint64(len(l.Replicas))} {
		dst = le.AppendUint64(dst, w)
	}
	for _, c := range l.Replicas {
		w := uint64(c.Partition)
		if c.Current {
			w |= 1 << 32
		}
		dst = le.AppendUint64(le.AppendUint64(le.AppendUint64(dst, w), c.AssignmentEpoch), c.Sequence)
	}
	return dst
}

// DecodeAppliedPositions decodes the output of AppliedPositions.Append.
func DecodeAppliedPositions(b []byte) (AppliedPositions, error) {
	const head, each = 6 * word, 3 * word
	if len(b) < head || (len(b)-head)%each != 0 || le.Uint64(b[40:]) != uint64((len(b)-head)/each) {
		return AppliedPositions{}, fmt.Errorf("%w: positions of %d bytes", ErrMessage, len(b))
	}
	l := AppliedPositions{Cursor: Cursor{incarnationAt(b), le.Uint64(b[16:]), le.Uint64(b[24:]), le.Uint64(b[32:])}}
	l.Replicas = slices.Grow(l.Replicas, (len(b)-head)/each)
	for b = b[head:]; len(b) > 0; b = b[each:] {
		w := le.Uint64(b)
		if w>>33 != 0 {
			return AppliedPositions{}, fmt.Errorf("%w: position with flags %#x", ErrMessage, w>>32)
		}
		l.Replicas = append(l.Replicas, AppliedPosition{indexer.PartitionID(uint32(w)), w>>32 == 1, le.Uint64(b[8:]), le.Uint64(b[16:])})
	}
	return l, nil
}

// AppendResyncRequest appends a MethodResyncRequest request, which asks for a resync of the replica that h names.
func AppendResyncRequest(dst []byte, h indexer.Header) []byte {
	dst = appendIncarnation(dst, IncarnationOf(h))
	for _, w := range []uint64{uint64(h.Partition), h.AssignmentEpoch, h.Sequence} {
		dst = le.AppendUint64(dst, w)
	}
	return dst
}

// DecodeResyncRequest decodes the output of AppendResyncRequest.
func DecodeResyncRequest(b []byte) (indexer.Header, error) {
	if len(b) != 5*word || le.Uint32(b[20:]) != 0 {
		return indexer.Header{}, fmt.Errorf("%w: refill request of %d bytes", ErrMessage, len(b))
	}
	l := incarnationAt(b)
	return indexer.Header{
		Group: l.Group, Partition: indexer.PartitionID(le.Uint32(b[16:])), Slot: l.Slot,
		Incarnation: l.Incarnation, AssignmentEpoch: le.Uint64(b[24:]), Sequence: le.Uint64(b[32:]),
	}, nil
}

// A Caller performs one RPC to a fixed peer.
type Caller func(ctx context.Context, method string, req []byte) ([]byte, error)

// Fetch downloads and decodes the dump of a fence that has been sent or is about to be sent. The error wraps
// ErrTooLarge if the dump exceeds limit bytes.
func Fetch(ctx context.Context, call Caller, token uint64, limit int) ([]Replica, error) {
	return fetch(ctx, call, Chunk{Token: token, Total: 1}, limit)
}

// Peek downloads and decodes a dump of the current content of replicas. limit bounds the size in bytes of a
// dump that has more than one chunk.
func Peek(ctx context.Context, call Caller, r PeekRequest, limit int) ([]Replica, error) {
	b, err := call(ctx, MethodPeek, r.Append(nil))
	if err != nil {
		return nil, fmt.Errorf("dump %v: %w", r.SlotIncarnation, err)
	}
	c, err := DecodeChunk(b)
	if err != nil {
		return nil, fmt.Errorf("dump %v: %w", r.SlotIncarnation, err)
	}
	return fetch(ctx, call, c, limit)
}

// fetch downloads the chunks that follow c and decodes the whole dump.
func fetch(ctx context.Context, call Caller, c Chunk, limit int) ([]Replica, error) {
	dump := c.Bytes
	for uint64(len(dump)) < c.Total {
		b, err := call(ctx, MethodDump, DumpRequest{c.Token, uint64(len(dump))}.Append(nil))
		if err != nil {
			return nil, fmt.Errorf("fetch dump %#x: %w", c.Token, err)
		}
		next, err := DecodeChunk(b)
		switch {
		case err != nil:
			return nil, fmt.Errorf("fetch dump %#x: %w", c.Token, err)
		case len(next.Bytes) == 0 || len(dump) > 0 && next.Total != c.Total || uint64(len(dump)+len(next.Bytes)) > next.Total:
			return nil, fmt.Errorf("fetch dump %#x: %w: chunk of %d bytes at %d of %d", c.Token, ErrMessage, len(next.Bytes), len(dump), next.Total)
		case next.Total > uint64(limit):
			return nil, fmt.Errorf("fetch dump %#x: %w: %d bytes, at most %d", c.Token, ErrTooLarge, next.Total, limit)
		}
		c.Total = next.Total
		dump = append(slices.Grow(dump, int(c.Total)-len(dump)), next.Bytes...)
	}
	return DecodeReplicas(dump)
}
