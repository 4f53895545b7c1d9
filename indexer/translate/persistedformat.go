package translate

import "github.com/kvcluster/kvcluster/indexer"

// A record is stored as one or two blocks below indexer.LedgerAnchor. Snapshots contain records, so every format must
// stay readable. A record begins with one block:
//
//	engine hash   the engine hash of the described block
//	local hash    (engine hash * tagMul) XOR the word:
//	              count (8) | tier (4) | format (3) | path only (1) | cache group (16) | window (32)
//
// Format 0 ends there. Format 1 is for groups with another block size, and continues in the run's next block:
//
//	engine hash   the hash of the counted piece, or 0 for the described block itself
//	local hash    (engine hash * tagMul) XOR the shape: offset of the piece (16) | split (16) | span (16) | 0 (16)
//
// Format 2 is a doubt (doubts.go): one block with count 1 and no other field.
//
// A record with window 0 belongs to no cache group. It counts the extra copies of the block itself.

const (
	resizedFormat = 1 // for a Group with Split or Span
	doubtFormat   = 2
)

// countRecord is a decoded record.
type countRecord struct {
	count    uint8
	tier     indexer.Tier
	pathOnly bool
	group    Group
	offset   uint16 // of the counted piece; 0 = the block itself
	piece    uint64 // its hash
}

// encodedCount is a countRecord as it is stored. piece and shape are 0 in format 0.
type encodedCount struct{ word, piece, shape uint64 }

func (e encodedCount) format() int { return int(e.word >> 12 & 7) }

// blocks returns the number of blocks that store the record.
func (e encodedCount) blocks() int {
	if e.format() == resizedFormat {
		return 2
	}
	return 1
}

func (c countRecord) encode() encodedCount {
	e := encodedCount{
		word:  uint64(c.count) | uint64(c.tier)<<8 | uint64(c.group.ID)<<16 | uint64(c.group.Window)<<32,
		piece: c.piece,
		shape: uint64(c.offset) | uint64(c.group.Split)<<16 | uint64(c.group.Span)<<32,
	}
	if e.shape != 0 {
		e.word |= resizedFormat << 12
	}
	if c.pathOnly {
		e.word |= 1 << 15
	}
	return e
}

func (e encodedCount) decode() countRecord {
	return countRecord{
		count:    uint8(e.word),
		tier:     indexer.Tier(e.word >> 8 & 0xf),
		pathOnly: e.word&(1<<15) != 0,
		group: Group{
			ID:     uint16(e.word >> 16),
			Window: uint32(e.word >> 32),
			Split:  uint16(e.shape >> 16),
			Span:   uint16(e.shape >> 32),
		},
		offset: uint16(e.shape),
		piece:  e.piece,
	}
}
