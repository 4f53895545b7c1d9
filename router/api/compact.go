package api

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"maps"
	"math"
	"slices"
	"strconv"
)

// CompactScores is the media type of a binary response to POST /query and /query_by_hash. Its
// size follows the number of score changes between neighboring ranks, not the number of ranks.
//
//	ID of the rank table: u64, little-endian
//	flags: 1 = partial, 2 = stale, 4 = the table follows, 8 = runs have external tokens, 16 = runs have prefixes,
//	    32 = doubts follow
//	number of ranks
//	the table, for each rank: length of the worker ID, its bytes, the rank number
//	with flag 32, the number of doubts, and for each: flags (1 = too low, 2 = too high, 4 = all ranks),
//	    length of the reason, its bytes, length of RankDoubt.Bits, its bytes
//	runs, to the end of the body: ranks skipped, ranks in the run, device tokens,
//	    further tokens in host memory, further tokens on disk or in external storage;
//	    with flag 8, the external tokens; with flag 16, the four counts of Prefixes
//
// Other integers are unsigned varints. A client asks for the type with Accept. The table is left
// out if the request names its ID in RankTableHeader.
const CompactScores = "application/vnd.kvcluster.scores"

// CompactScoresExternal in Accept asks for CompactScores with flag 8.
const CompactScoresExternal = CompactScores + ";external=apart"

// RankTableHeader holds the ID of the client's rank table, in decimal.
const RankTableHeader = "X-Kvcluster-Rank-Table"

const (
	flagPartial = 1 << iota
	flagStale
	flagTable
	flagExternal
	flagPrefixes
	flagDoubts
)

// RankID names one data-parallel rank.
type RankID struct {
	Instance ID
	Rank     uint32
}

// RankTable numbers ranks densely. It is immutable, so a caller may cache what it derives from one.
type RankTable struct {
	// ID is a hash of Ranks, so all nodes agree on it. It is 0 for a table made from JSON scores.
	ID    uint64
	Ranks []RankID
}

// NewRankTable returns the table of ranks.
func NewRankTable(ranks []RankID) *RankTable {
	sum := sha256.Sum256(appendRanks(nil, ranks))
	return &RankTable{ID: binary.LittleEndian.Uint64(sum[:]) | 1, Ranks: ranks}
}

func appendRanks(b []byte, ranks []RankID) []byte {
	size := 0
	for _, r := range ranks {
		size += len(r.Instance) + 2 // and more for a long ID or a high rank
	}
	b = slices.Grow(b, size)
	for _, r := range ranks {
		b = append(binary.AppendUvarint(b, uint64(len(r.Instance))), r.Instance...)
		b = binary.AppendUvarint(b, uint64(r.Rank))
	}
	return b
}

// Tiers counts the leading prompt tokens that one rank holds. The counts are cumulative.
type Tiers struct{ GPU, CPU, Disk uint64 }

// Run gives the ranks Table.Ranks[First:End] the same score.
type Run struct {
	First, End int
	Tiers
}

// RankScores holds the score of every rank. Ranks outside its runs hold nothing.
type RankScores struct {
	Table          *RankTable
	Runs           []Run // ascending and disjoint
	Partial, Stale bool  // as in Scores
	// External, if not nil, has for each run the part of Disk-CPU that only external storage holds.
	External []uint64
	// Prefixes has one entry for each run, or is nil if the query did not ask for them.
	// A run may then have prefixes and zero Tiers.
	Prefixes []Prefixes
	// Doubts names the ranks whose scores may be wrong, whether or not they are in a run. See InDoubt.
	Doubts []RankDoubt
}

// AppendCompact appends s as CompactScores, without the table if its ID is known.
func (s *RankScores) AppendCompact(b []byte, known uint64) []byte {
	var flags byte
	if s.Partial {
		flags |= flagPartial
	}
	if s.Stale {
		flags |= flagStale
	}
	if s.Table.ID != known {
		flags |= flagTable
	}
	if s.External != nil {
		flags |= flagExternal
	}
	if s.Prefixes != nil {
		flags |= flagPrefixes
	}
	if len(s.Doubts) > 0 {
		flags |= flagDoubts
	}
	b = append(binary.LittleEndian.AppendUint64(b, s.Table.ID), flags)
	b = binary.AppendUvarint(b, uint64(len(s.Table.Ranks)))
	if flags&flagTable != 0 {
		b = appendRanks(b, s.Table.Ranks)
	}
	if flags&flagDoubts != 0 {
		b = appendDoubts(b, s.Doubts)
	}
	end := 0
	for i := range s.Runs {
		r := &s.Runs[i]
		b = binary.AppendUvarint(b, uint64(r.First-end))
		b = binary.AppendUvarint(b, uint64(r.End-r.First))
		b = binary.AppendUvarint(b, r.GPU)
		b = binary.AppendUvarint(b, r.CPU-r.GPU)
		b = binary.AppendUvarint(b, r.Disk-r.CPU)
		if s.External != nil {
			b = binary.AppendUvarint(b, s.External[i])
		}
		if s.Prefixes != nil {
			p := &s.Prefixes[i]
			for _, n := range [...]uint64{p.FullAttention, p.CPU, p.Disk, p.External} {
				b = binary.AppendUvarint(b, n)
			}
		}
		end = r.End
	}
	return b
}

var errCompact = errors.New("malformed compact scores: check that the address belongs to a kvcluster node")

// varints decodes a body. After the first error, bad is set and every value is 0.
type varints struct {
	rest []byte
	bad  bool
}

func (v *varints) next(limit uint64) uint64 {
	n, size := binary.Uvarint(v.rest)
	if size <= 0 || n > limit {
		v.rest = nil
		v.bad = true
		return 0
	}
	v.rest = v.rest[size:]
	return n
}

// ranks decodes a table. Its IDs share one string, because a table follows each change of a large fleet.
func (v *varints) ranks(n uint64) (ranks []RankID) {
	const minBytes = 2 // of a rank
	ranks = slices.Grow(ranks, int(min(n, uint64(len(v.rest)/minBytes))))
	text := string(v.rest)
	for ; n > 0 && !v.bad; n-- {
		length := v.next(math.MaxInt32)
		if length > uint64(len(v.rest)) {
			v.bad = true
			break
		}
		instance := ID(text[len(text)-len(v.rest):][:length])
		v.rest = v.rest[length:]
		ranks = append(ranks, RankID{instance, uint32(v.next(math.MaxUint32))})
	}
	return ranks
}

// ParseCompactScores decodes CompactScores. known is the table that the request named, or nil.
func ParseCompactScores(body []byte, known *RankTable) (*RankScores, error) {
	if len(body) < 8 {
		return nil, errCompact
	}
	id := binary.LittleEndian.Uint64(body)
	v := varints{rest: body[8:]}
	flags := v.next(math.MaxUint64)
	ranks := v.next(math.MaxInt32)
	s := &RankScores{Table: known, Partial: flags&flagPartial != 0, Stale: flags&flagStale != 0}
	if flags&flagTable != 0 {
		s.Table = &RankTable{ID: id, Ranks: v.ranks(ranks)}
	}
	if s.Table == nil || s.Table.ID != id || uint64(len(s.Table.Ranks)) != ranks {
		return nil, errCompact
	}
	if flags&flagDoubts != 0 {
		s.Doubts = v.doubts()
	}
	const maxTokens = 1 << 40 // keeps the sums from overflowing
	s.Runs = make([]Run, 0, min(uint64(len(v.rest)/5), ranks))
	if flags&flagPrefixes != 0 {
		s.Prefixes = make([]Prefixes, 0, cap(s.Runs))
	}
	for end := uint64(0); len(v.rest) > 0; {
		first := end + v.next(ranks-end)
		end = first + v.next(ranks-first)
		r := Run{First: int(first), End: int(end)}
		r.GPU = v.next(maxTokens)
		r.CPU = r.GPU + v.next(maxTokens)
		r.Disk = r.CPU + v.next(maxTokens)
		s.Runs = append(s.Runs, r)
		if flags&flagExternal != 0 {
			s.External = append(s.External, v.next(r.Disk-r.CPU))
		}
		if flags&flagPrefixes != 0 {
			s.Prefixes = append(s.Prefixes, Prefixes{
				FullAttention: v.next(maxTokens),
				CPU:           v.next(maxTokens),
				Disk:          v.next(maxTokens),
				External:      v.next(maxTokens),
			})
		}
	}
	if v.bad {
		return nil, errCompact
	}
	return s, nil
}

// ByRank converts JSON scores. They give lower tiers only per worker, so if several of its ranks
// have a score, those tiers go to the likeliest holders: the ranks that are listed without
// device tokens, or else those with the most.
func (s *Scores) ByRank() *RankScores {
	out := &RankScores{Table: &RankTable{}, Partial: s.Partial, Stale: s.Stale}
	withPrefixes := s.hasPrefixes()
	add := func(instance, key string, tiers Tiers, prefixes Prefixes) {
		rank, err := strconv.ParseUint(key, 10, 32)
		if err != nil {
			return
		}
		n := len(out.Runs)
		out.Table.Ranks = append(out.Table.Ranks, RankID{ID(instance), uint32(rank)})
		out.Runs = append(out.Runs, Run{n, n + 1, tiers})
		if withPrefixes {
			out.Prefixes = append(out.Prefixes, prefixes)
		}
	}
	for instance, score := range s.Instances {
		holder := score.GPU
		if len(score.DP) > 1 && slices.Contains(slices.Collect(maps.Values(score.DP)), 0) {
			holder = 0
		}
		for key, device := range score.DP {
			tiers := Tiers{device, device, device}
			if device == holder && score.Disk > score.GPU {
				tiers.Disk = score.Disk
				if score.CPU > score.GPU {
					tiers.CPU = score.CPU
				}
			}
			add(instance, key, tiers, score.Prefixes[key])
		}
		for key, prefixes := range score.Prefixes {
			if _, scored := score.DP[key]; !scored {
				add(instance, key, Tiers{}, prefixes)
			}
		}
	}
	out.addDoubts(s.Doubts)
	return out
}

func (s *Scores) hasPrefixes() bool {
	for _, score := range s.Instances {
		if score.Prefixes != nil {
			return true
		}
	}
	return false
}
