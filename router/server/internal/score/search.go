package score

import (
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/server/internal/request"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// Result holds the scores of a query, and the names of their places.
type Result struct {
	Board
	Roster *Roster
	// Details are the requested tables that the index has supplied.
	Details indexer.Details
	// Doubts has the ranks whose scores may be wrong, or is nil.
	Doubts *Doubts
	// Hinted is set if a score comes from a peer's dump.
	Hinted bool
	// Completeness is left to the caller, who gets it from Scorer.End.
	Completeness Completeness
}

// Tokens converts a number of blocks.
func (r *Result) Tokens(blocks uint32) uint64 {
	return uint64(blocks) * uint64(r.Roster.Group.BlockSize)
}

// Holders yields the workers that have a rank on the board, in order.
func (r *Result) Holders(yield func(*Worker) bool) {
	next := Place(0)
	for p := range indexer.SlotSet(r.marks).All {
		if Place(p) < next {
			continue
		}
		w := r.Roster.workerAt(Place(p))
		next = w.End
		if !yield(w) {
			return
		}
	}
}

// MayRepeat is false for most workers that are not Alike any other. Unlike that, it is inlined.
func (r *Result) MayRepeat(w *Worker) bool { return !r.isApart(w.First) }

// Alike reports whether two workers have the same rank numbers, and each rank has the common figures in both or is on
// the board in neither. b must be alike itself.
func (r *Result) Alike(a, b *Worker) bool {
	if a.End-a.First != b.End-b.First {
		return false
	}
	for p, q := a.First, b.First; p < a.End; p, q = p+1, q+1 {
		if r.isApart(p) || r.Has(p) != r.Has(q) || r.Roster.Ranks[p].Number != r.Roster.Ranks[q].Number {
			return false
		}
	}
	return true
}

// Score scores a prompt in a group, with one read of the index. hints may be nil. The result is valid until the next
// search.
//
// A slot may be reused while the query runs, and nodes apply the Raft log at different times. Slots are
// therefore resolved in a view taken after the read, and only incarnations that began at or before the
// read's pin are credited (see Searcher.Pin).
func (s *Scorer) Score(g *catalog.Group, q *request.Query, want indexer.Details, hints Hints) *Result {
	s.longest = max(s.longest, q.Blocks(g.BlockSize))
	before := s.node.View()
	paths := s.Paths(g, &q.Prompt)
	s.prepareSelection(before, g, &q.Limits, paths[0])
	read := indexer.Read{Sequence: q.Kind == request.SequenceHashes, Traits: GroupTraits(g), Details: want}
	if hints == nil { // they change the order of the ranks
		read.Selection = s.selection
	}
	results := s.read(g, paths, read)

	found := s.resetResult(g, want)
	if s.counted && q.Limits.None() { // a limited query is no evidence about the ranks that it drops
		found.Roster.queries.Add(1)
	}
	s.collect(results, before)
	s.findDoubts(before)
	for _, p := range found.Roster.missing { // they may hold the prompt, whatever their scores
		s.noteBehindAt(p)
	}
	if hints != nil {
		s.applyHints(hints, q.Kind, paths[0])
	}
	s.applyLimits(&q.Limits)
	found.Hinted = slices.ContainsFunc(s.hinted, found.Has)
	return found
}

// findDoubts sets the result's doubts. before is a view from before the read.
func (s *Scorer) findDoubts(before *catalog.View) {
	roster := s.found.Roster
	doubts := roster.doubtsWith(s.uncommitted)
	if earlier, ok := before.GroupByID(roster.Group.ID); ok && earlier != roster.Group && len(roster.Ranks) > 0 {
		doubts = roster.withEnded(doubts, earlier)
	}
	s.found.Doubts = doubts
	if doubts != nil && s.behind.lost.Ranks == 0 {
		s.behind.lost = doubts.EventsLost()
	}
}

// read scores all paths in one call. They have the options of template.
func (s *Scorer) read(g *catalog.Group, paths [maxPaths][]uint64, template indexer.Read) []indexer.Sets {
	reads := s.reads[:0]
	for _, path := range paths {
		if len(path) > 0 {
			template.Query = s.Query(g, path)
			reads = append(reads, template)
		}
	}
	results := s.results[:len(reads)]
	if len(reads) > 0 {
		s.ScoreSets(reads, results)
	}
	clear(reads) // they may refer to the request's body
	return results
}

// resetResult returns an empty result for the ranks of the current view.
func (s *Scorer) resetResult(g *catalog.Group, want indexer.Details) *Result {
	found := &s.found
	view := s.node.View()
	if now, ok := view.GroupByID(g.ID); ok {
		found.Roster = s.names.roster(view, now)
	} else { // the group and all its slots were removed
		found.Roster = s.names.newRoster(view, g)
	}
	found.reset(len(found.Roster.Ranks))
	found.Details = want
	s.hinted = s.hinted[:0]
	return found
}
