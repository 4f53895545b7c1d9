// Package score is the second stage of a query: it hashes the prompt, reads the index once, and maps the slots of
// the result to ranks.
//
// A request borrows a Searcher from the Pool, and calls Begin, Search and End. The index computes the final scores.
// This package decides only which of them are credited, and whether that makes the response partial.
package score

import (
	"context"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/shard"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// Node is the part of server.Cluster that a search uses.
type Node interface {
	View() *catalog.View
	Layout() shard.Layout
	Bigram(group uint32) bool
}

// Reader is the part of server.SetSearcher that searches and explanations use.
type Reader interface {
	Begin(ctx context.Context)
	ScoreSets(reads []indexer.Read, out []indexer.Sets)
	Pin() uint64
	ReadFrom(node string) bool
	Marks() (Marks, error) // Completeness
	OnWait(func())
	Close()

	// Only explanations read block by block.
	AppendPath(dst []uint64, q indexer.SequenceQuery) []uint64
	Explain(q indexer.Query, slot indexer.Slot, dst []indexer.BlockState) []indexer.BlockState
}

// Marks describe what a response may lack. The type converts to and from server.Completeness, which documents it.
type Marks struct {
	Partial    bool
	Missing    []string
	Stale      bool
	MapAge     time.Duration
	EventsLost api.EventsLost

	AppendMissing func([]string) []string
}

// Request is the borrower of a Searcher.
type Request interface {
	// BeforeWait frees what the request does not need while it waits for other nodes. Its prompt is hashed by then.
	BeforeWait()
}

// Searcher is a Reader with the scratch memory of one query. Between Pool.Acquire and Release it belongs to that
// query's goroutine.
type Searcher struct {
	Reader

	request Request
	node    Node
	names   *Names

	locals    []uint64          // backs the prompt's paths
	selection indexer.Selection // top_k and candidates, as slots
	reads     [maxPaths]indexer.Read
	results   [maxPaths]indexer.Sets
	common    indexer.SlotSet // see findCommon
	alike     indexer.SlotSet // scratch
	table     indexer.Table   // scratch
	found     Result
	behind    behind   // reasons to mark the response partial
	keys      []uint64 // scratch for sequence hashes and selection keys
	hinted    []Place  // ranks whose scores a peer's dump raised

	uncommitted *catalog.Uncommitted // see Begin
	counted     bool                 // the request is evidence of which ranks the clients' prompts match

	longest int // the most blocks of any prompt, for which the buffers have grown
}

// Begin starts a request. The backlogs that can affect it make its response partial. lost and uncommitted are
// the doubts that the catalog lacks during an upgrade.
func (s *Searcher) Begin(ctx context.Context, backlogs []api.Backlog, lost api.EventsLost, uncommitted *catalog.Uncommitted) {
	s.uncommitted = uncommitted
	s.counted = !indexer.Uncounted(ctx)
	s.behind.backlogs = backlogs
	s.behind.lost = lost
	s.Reader.Begin(ctx)
}

// NoteBehind makes the response partial, because it credits a rank whose stream is behind.
func (s *Searcher) NoteBehind(instance string, rank uint32, condition catalog.Condition) {
	s.behind.add(instance, rank, condition)
}

// End ends the request, and reports what its results may lack. After an error they must not be used.
// Marks.Missing stays empty unless withText is set.
func (s *Searcher) End(withText bool) (Marks, error) {
	m, err := s.Marks()
	if err != nil {
		return m, err
	}
	s.behind.mark(&m, s.Reader)
	if !withText {
		m.Missing = nil
		return m, nil
	}
	if m.AppendMissing != nil {
		m.Missing = m.AppendMissing(m.Missing)
	}
	m.Missing = s.behind.appendMissing(m.Missing)
	return m, nil
}
