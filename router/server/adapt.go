package server

import (
	"context"
	"math"

	"github.com/kvcluster/kvcluster/indexer"
)

// Searcher is released, so it cannot gain methods. This file completes a user's implementation once,
// where it enters. No other file asks a value for optional methods (capabilities_test.go).

// or returns v if it has the methods of the interface T, and substitute otherwise.
func or[T any](v any, substitute T) T {
	if own, ok := v.(T); ok {
		return own
	}
	return substitute
}

// unsupported has the substitutes that report nothing, or refuse.
type unsupported struct{}

func (unsupported) OnWait(func())        {}
func (unsupported) ReadFrom(string) bool { return true }

// The optional methods of a Searcher.
type (
	waiter        interface{ OnWait(func()) }
	replicaReader interface{ ReadFrom(node string) bool }
	scorer        interface {
		Searcher
		Score(reads []indexer.Read, out []indexer.Result)
	}
)

// setSearcher returns s, or a wrapper that supplies ScoreSets by Score.
func setSearcher(s Searcher) SetSearcher {
	if own, ok := s.(SetSearcher); ok && !indexer.InheritsSets(s) {
		return own
	}
	return &rowSearcher{CompleteSearcher: completeSearcher(s)}
}

type rowSearcher struct {
	CompleteSearcher
	rows    []indexer.Result
	scratch indexer.SlotSet
}

func (s *rowSearcher) ScoreSets(reads []indexer.Read, out []indexer.Sets) {
	for len(s.rows) < len(reads) {
		s.rows = append(s.rows, indexer.Result{})
	}
	s.Score(reads, s.rows[:len(reads)])
	for i := range reads {
		out[i].Collect(&s.rows[i], &s.scratch)
	}
}

// completeSearcher returns s, or a wrapper that keeps its optional methods and supplies the others.
func completeSearcher(s Searcher) CompleteSearcher {
	if complete, ok := s.(CompleteSearcher); ok {
		return complete
	}
	return &adaptedSearcher{
		scorer:        or[scorer](s, &matchingScorer{Searcher: s}),
		waiter:        or[waiter](s, unsupported{}),
		replicaReader: or[replicaReader](s, unsupported{}),
	}
}

type adaptedSearcher struct {
	scorer
	waiter
	replicaReader
}

// matchingScorer supplies Score by Match and Prefixes, which cannot give each tier's own prefix.
type matchingScorer struct {
	Searcher
	scorer   indexer.Scorer
	firstPin uint64 // of the request's matches; pins only rise
}

func (s *matchingScorer) Begin(ctx context.Context) {
	s.firstPin = math.MaxUint64
	s.Searcher.Begin(ctx)
}

func (s *matchingScorer) Pin() uint64 { return min(s.firstPin, s.Searcher.Pin()) }

func (s *matchingScorer) Match(q indexer.Query, out *indexer.Scores) {
	s.Searcher.Match(q, out)
	s.firstPin = s.Pin()
}

func (s *matchingScorer) Score(reads []indexer.Read, out []indexer.Result) {
	for i := range reads {
		s.scorer.Score(indexer.InRounds(s), &reads[i], &out[i])
	}
}
