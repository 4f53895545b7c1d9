package snapshot

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/zeebo/xxh3"

	"github.com/kvcluster/kvcluster/cluster/replication/wire"
)

const (
	magic   = "KVCSNAP\n"
	version = 2

	word       = 8
	headFixed  = 2 * word
	maxFields  = 4 << 10
	fieldsHead = 3 * word
	recordHead = 8 * word
	footBytes  = 4 * word

	partRecord = 1
	partFoot   = 2

	// MaxSlotBytes limits the dump of one slot, and with it the memory for writing and reading a file. It
	// equals the limit that a failover accepts for one slot.
	MaxSlotBytes = 512 << 20
)

// Errors about a snapshot file. Each means that no part of the file is used.
var (
	// ErrDamaged means that the file is truncated or corrupt.
	ErrDamaged = errors.New("damaged")
	// ErrVersion means that the file has another format version.
	ErrVersion = errors.New("written by another version")
	// ErrForeign means that the file belongs to another cluster or node, or has another number of partitions.
	ErrForeign = errors.New("not of this node")
)

// Header identifies the node that wrote a snapshot, and when it did.
type Header struct {
	ClusterID, ServerID string
	Partitions          uint32
	Index               uint64 // applied Raft index when the snapshot began
	Time                int64  // ns since 1970
}

// Slot is one record of the file: the replicas of one slot.
type Slot struct {
	wire.SlotIncarnation
	Cursor   wire.Cursor // valid for all of the replicas; zero if no cursor is
	Replicas int         // number of replicas in Dump
	Dump     []byte      // in the format of wire.DecodeReplicas
}

var le = binary.LittleEndian

func checksum(part []byte, offset int64) uint64 { return xxh3.HashSeed(part, uint64(offset)) }

func padded(n int) int { return (n + word - 1) &^ (word - 1) }

func appendHead(dst []byte, h Header) ([]byte, error) {
	n := padded(fieldsHead + len(h.ClusterID) + len(h.ServerID))
	if n > maxFields {
		return nil, fmt.Errorf("ids of %d bytes", len(h.ClusterID)+len(h.ServerID))
	}
	dst = append(dst, magic...)
	dst = le.AppendUint64(dst, version|uint64(n)<<32)
	dst = le.AppendUint64(dst, h.Index)
	dst = le.AppendUint64(dst, uint64(h.Time))
	dst = le.AppendUint64(dst, uint64(h.Partitions)|uint64(len(h.ClusterID))<<32|uint64(len(h.ServerID))<<48)
	dst = append(append(dst, h.ClusterID...), h.ServerID...)
	dst = append(dst, make([]byte, headFixed+n-len(dst))...)
	return le.AppendUint64(dst, checksum(dst, 0)), nil
}

// decodeFields decodes the fields of the head, which follow the magic and the version word.
func decodeFields(b []byte) (h Header, err error) {
	w := le.Uint64(b[2*word:])
	c, s := int(uint16(w>>32)), int(w>>48)
	if padded(fieldsHead+c+s) != len(b) {
		return h, fmt.Errorf("%w: ids of %d and %d bytes in a head of %d", ErrDamaged, c, s, len(b))
	}
	h = Header{Index: le.Uint64(b), Time: int64(le.Uint64(b[word:])), Partitions: uint32(w)}
	h.ClusterID, h.ServerID = string(b[fieldsHead:][:c]), string(b[fieldsHead+c:][:s])
	return h, nil
}

func appendRecordHead(dst []byte, s Slot) []byte {
	for _, w := range [...]uint64{
		partRecord | uint64(s.Replicas)<<32, uint64(len(s.Dump)), uint64(s.Group) | uint64(s.Slot)<<32, s.Incarnation,
		s.Cursor.Incarnation, s.Cursor.AssignmentEpoch, s.Cursor.Sequence, s.Cursor.Digest,
	} {
		dst = le.AppendUint64(dst, w)
	}
	return dst
}

func appendFoot(dst []byte, records, replicas uint64, bytes int64) []byte {
	for _, w := range [...]uint64{partFoot, records, replicas, uint64(bytes)} {
		dst = le.AppendUint64(dst, w)
	}
	return dst
}
