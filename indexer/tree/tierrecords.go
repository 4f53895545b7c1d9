package tree

import (
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
)

// In a long list of tier rows, equal rows refer to one record. A reader then recognizes them by their refs, without a
// cache miss for each (see crowd). A record that is not shared is only slower to read.
const (
	// minSharingCapacity is the least capacity of such a list. The capacity of a list never falls.
	minSharingCapacity = 16
	// maxSharedRecords bounds Lane.shared, which is on the Go heap, to about 2 MiB.
	maxSharedRecords = 1 << 16
)

// sharedRecord is a tier record and the number of rows that refer to it, in any chains of the lane.
type sharedRecord struct {
	record ref
	rows   uint32
}

func (l *Lane) sharesRecords(list ref) bool {
	return list != 0 && l.rowList(list).capacity() >= minSharingCapacity
}

// tierSpanLists has the spans of one record, by tier.
type tierSpanLists = [indexer.NumTiers][]span

func (l *Lane) spansOf(record ref) (spans tierSpanLists) {
	for t := indexer.Host; t < indexer.NumTiers; t++ {
		spans[t] = l.tierSpans(record, t)
	}
	return spans
}

func (l *Lane) recordHash(spans *tierSpanLists) uint64 {
	hash := l.seed
	for t := indexer.Host; t < indexer.NumTiers; t++ {
		for _, sp := range spans[t] {
			hash = mix(hash ^ pack(uint32(sp), uint32(t)))
		}
	}
	return hash
}

// newTierRecord returns a new record with the spans, of which there must be some.
func (l *Lane) newTierRecord(spans *tierSpanLists) ref {
	counts := uint64(len(spans[indexer.Host])) | uint64(len(spans[indexer.Disk]))<<16 | uint64(len(spans[indexer.External]))<<32
	record := l.arena.alloc(tierUnits(spanCount(counts)), forTiers)
	*l.arena.word(record, 0) = counts
	for t := indexer.Host; t < indexer.NumTiers; t++ {
		copy(l.tierSpans(record, t), spans[t])
	}
	return record
}

// sharedTierRecord is newTierRecord for a row of a long list.
func (l *Lane) sharedTierRecord(spans *tierSpanLists) ref {
	hash := l.recordHash(spans)
	s, known := l.shared[hash]
	switch {
	case known && l.recordHas(s.record, spans):
	case known || len(l.shared) == maxSharedRecords:
		return l.newTierRecord(spans)
	default:
		s.record = l.newTierRecord(spans)
	}
	s.rows++
	l.shared[hash] = s
	return s.record
}

func (l *Lane) recordHas(record ref, spans *tierSpanLists) bool {
	have := l.spansOf(record)
	return slices.EqualFunc(have[indexer.Host:], spans[indexer.Host:], slices.Equal)
}

// releaseTierRecord retires a record that a row no longer refers to, unless other rows do. mayBeShared is the result of
// sharesRecords for the row's list.
func (l *Lane) releaseTierRecord(record ref, mayBeShared bool) {
	if mayBeShared {
		spans := l.spansOf(record)
		hash := l.recordHash(&spans)
		switch s := l.shared[hash]; {
		case s.record != record:
		case s.rows > 1:
			s.rows--
			l.shared[hash] = s
			return
		default:
			delete(l.shared, hash)
		}
	}
	l.retire(record, tierUnits(spanCount(*l.arena.word(record, 0))), forTiers)
}
