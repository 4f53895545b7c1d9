package score

import (
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/internal/request"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// Result holds the scores of a query, and the names of their places.
type Result struct {
	Board
	Roster *Roster
	// Details are the requested tables that the index has supplied.
	Details indexer.Details
	// Hinted is set if a score comes from a peer's dump.
	Hinted bool
	// Completeness is left to the caller, who gets it from Searcher.End.
	Completeness Marks
}

// Tokens converts a number of blocks.
func (r *Result) Tokens(blocks uint32) uint64 {
	return uint64(blocks) * uint64(r.Roster.Group.BlockSize)
}

// Holders yields the workers that have a rank on the board, in order.
func (r *Result) Holders(yield func(*Worker) bool) {
	next := Place(0)
	for p := range r.All {
		if p < next {
			continue
		}
		w := r.Roster.workerAt(p)
		next = w.End
		if !yield(w) {
			return
		}
	}
}

// Search scores a prompt in a group, with one read of the index. hints may be nil. The result is valid until the next
// search.
//
// A slot may be reused while the query runs, and nodes apply the Raft log at different times. Slots are
// therefore resolved in a view taken after the read, and only incarnations that began at or before the
// read's pin are credited (see router.Searcher.Pin).
func (s *Searcher) Search(g *catalog.Group, q *request.Query, want indexer.Details, hints Hints) *Result {
	s.longest = max(s.longest, q.Blocks(g.BlockSize))
	before := s.node.View()
	paths := s.Paths(g, &q.Prompt)
	s.prepareSelection(before, g, &q.Limits, paths[0])
	read := indexer.Read{Sequence: q.Kind == request.SequenceHashes, Traits: Traits(g), Details: want}
	if hints == nil { // they change the order of the ranks
		read.Selection = s.selection
	}
	results := s.read(g, paths, read)

	found := s.resetResult(g, want)
	if q.Limits.None() { // a limited query is no evidence about the ranks that it drops
		found.Roster.queries.Add(1)
	}
	for i := range results {
		s.collect(&results[i], before)
	}
	for _, p := range found.Roster.unindexed { // never credited, although they may hold the prompt
		s.noteBehindAt(p)
	}
	if hints != nil {
		s.applyHints(hints, q.Kind, paths[0])
	}
	s.applyLimits(&q.Limits)
	found.Hinted = slices.ContainsFunc(s.hinted, found.Has)
	return found
}

// read scores all paths in one call. They have the options of template.
func (s *Searcher) read(g *catalog.Group, paths [maxPaths][]uint64, template indexer.Read) []indexer.Result {
	reads := s.reads[:0]
	for _, path := range paths {
		if len(path) > 0 {
			template.Query = s.Query(g, path)
			reads = append(reads, template)
		}
	}
	results := s.results[:len(reads)]
	if len(reads) > 0 {
		s.Score(reads, results)
	}
	clear(reads) // they may refer to the request's body
	return results
}

// resetResult returns an empty result for the ranks of the current view.
func (s *Searcher) resetResult(g *catalog.Group, want indexer.Details) *Result {
	found := &s.found
	view := s.node.View()
	if now, ok := view.GroupByID(g.ID); ok {
		found.Roster = s.names.roster(view, now)
	} else { // the group and all its slots were removed
		found.Roster = s.names.newRoster(view, g)
	}
	found.reset(len(found.Roster.Ranks), want)
	found.Details = want
	s.hinted = s.hinted[:0]
	return found
}

// collect puts the credited rows of one path on the board. before is a view from before the read.
func (s *Searcher) collect(r *indexer.Result, before *catalog.View) {
	found := &s.found
	found.Details &= r.Details
	pin := s.Pin()
	for i := range r.Tiers {
		s.credit(r.Tiers[i].Slot, (*Depths)(&r.Tiers[i].Depth), pin, before)
	}
	var d Depths // written only when it changes, because a load right after four stores stalls
	for _, row := range r.Rows {
		if len(r.Tiers) > 0 && found.covers(row) {
			continue
		}
		if row.Depth != d[0] {
			d = Depths{row.Depth, row.Depth, row.Depth, row.Depth}
		}
		s.credit(row.Slot, &d, pin, before)
	}
	if found.Details&indexer.OwnPrefixes != 0 {
		for i := range r.Own {
			if p := s.credit(r.Own[i].Slot, &noScore, pin, before); p != nowhere {
				found.own[p].Raise((*Depths)(&r.Own[i].Depth))
			}
		}
	}
	if len(found.mixed) > 0 {
		for i := range r.Mixed {
			if p := found.Roster.placeOf(r.Mixed[i].Slot); p != nowhere {
				found.mixed[p].Raise(r.Mixed[i].Prefix)
			}
		}
	}
}

// covers reports whether a slot's rank already has the device score of a row, usually from its tier row.
func (r *Result) covers(row indexer.Row) bool {
	p := r.Roster.placeOf(row.Slot)
	return p != nowhere && r.Score(p)[indexer.Device] >= row.Depth
}

// credit raises the score of the rank that held a slot at the pin, and returns its place or nowhere.
func (s *Searcher) credit(slot indexer.Slot, d *Depths, pin uint64, before *catalog.View) Place {
	roster := s.found.Roster
	p := roster.placeOf(slot)
	if p == nowhere {
		return nowhere
	}
	if roster.settled[p] > pin && !s.creditUnsettled(p, pin, before) {
		return nowhere
	}
	roster.noteMatch(slot, p)
	s.found.raise(p, d)
	return p
}

// creditUnsettled reports whether a rank that is not settled at the pin counts, and notes it as behind if so.
func (s *Searcher) creditUnsettled(p Place, pin uint64, before *catalog.View) bool {
	roster := s.found.Roster
	if roster.settled[p] == neverCredited {
		return false
	}
	if pin >= roster.index && s.behind.more { // the rank is as it was at the pin, and would not be named
		return true
	}
	rank := roster.rankAt(p)
	if rank.Life > pin {
		return false
	}
	if rank.StandingSince > pin && before.Joining(roster.Group.ID, rank.Slot) {
		return false // its first replay ended during the read
	}
	s.noteBehindAt(p)
	return true
}

func (s *Searcher) noteBehindAt(p Place) {
	roster := s.found.Roster
	s.NoteBehind(roster.workerAt(p).Instance, roster.Ranks[p].Number, roster.rankAt(p).Standing)
}
