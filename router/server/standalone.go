package server

import (
	"context"

	"github.com/kvcluster/kvcluster/indexer"
)

// NewLocalSearcher returns the Searcher of a standalone node. It reads the local trees without RPCs, and its
// results are always complete. mapIndex returns the shard map index of the node's view.
func NewLocalSearcher(r indexer.Reader, mapIndex func() uint64) Searcher {
	return &localSearcher{Reader: r, mapIndex: mapIndex}
}

// localSearcher is used by one goroutine at a time.
type localSearcher struct {
	indexer.Reader
	mapIndex func() uint64
	pin      uint64 // mapIndex before the latest read
	scorer   indexer.Scorer
}

func (*localSearcher) Begin(context.Context) {}

func (*localSearcher) OnWait(func()) {}

func (*localSearcher) ReadFrom(string) bool { return true }

func (s *localSearcher) Pin() uint64 { return s.pin }

func (*localSearcher) Marks() (indexer.Completeness, error) { return indexer.Completeness{}, nil }

func (*localSearcher) AppendMissing(dst []string) []string { return dst }

// ScoreSets takes the pin before it reads the trees, like the other reads, because the rows of a slot that is reused
// during the read may belong to the next incarnation.
func (s *localSearcher) ScoreSets(reads []indexer.Read, out []indexer.Sets) {
	s.pin = s.mapIndex()
	for i := range reads {
		s.scorer.ScoreSets(s.Reader, &reads[i], &out[i])
	}
}

func (s *localSearcher) Explain(q indexer.Query, slot indexer.Slot, dst []indexer.BlockState) []indexer.BlockState {
	s.pin = s.mapIndex()
	return s.Reader.Explain(q, slot, dst)
}
