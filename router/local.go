package router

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
	prefixes indexer.PrefixReader
}

func (*localSearcher) Begin(context.Context) {}

func (s *localSearcher) Pin() uint64 { return s.pin }

func (*localSearcher) Completeness() (Completeness, error) { return Completeness{}, nil }

// Match implements indexer.Reader. It takes the pin before it reads the trees, because the rows of a slot that
// is reused during the read may belong to the next incarnation.
func (s *localSearcher) Match(q indexer.Query, out *indexer.Scores) {
	s.pin = s.mapIndex()
	s.Reader.Match(q, out)
}

func (s *localSearcher) Explain(q indexer.Query, slot indexer.Slot, dst []indexer.BlockState) []indexer.BlockState {
	s.pin = s.mapIndex()
	return s.Reader.Explain(q, slot, dst)
}

func (s *localSearcher) Prefixes(q indexer.Query, rows []indexer.Row, dst []indexer.Prefix) []indexer.Prefix {
	s.pin = s.mapIndex()
	return s.prefixes.Append(dst, s.Reader, q, rows)
}
