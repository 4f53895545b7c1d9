package query

import (
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// Score scores a prompt in a group, with one read of the index. hints may be nil. The result is valid until the next
// search.
//
// A slot may be reused while the query runs, and nodes apply the Raft log at different times. Slots are
// therefore resolved in a view taken after the read, and only incarnations that began at or before the
// read's pin are credited (see Searcher.Pin).
func (s *Scorer) Score(g *catalog.Group, q *Query, want indexer.Details, hints Hints) *Result {
	s.longest = max(s.longest, q.Blocks(g.BlockSize))
	before := s.node.View()
	paths := s.Paths(g, &q.Prompt)
	s.prepareSelection(before, g, &q.Limits, paths[0])
	read := indexer.Read{Sequence: q.Kind == SequenceHashes, Traits: groupTraits(g), Details: want}
	if hints == nil && q.Sources == 0 { // hints change the order of the ranks, and a source need not be a candidate
		read.Selection = s.selection
	}
	results := s.read(g, paths, read)

	found := s.resetResult(g, want)
	found.Path = paths[0]
	found.SecondPath = paths[1]
	found.topK = q.Limits.TopK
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
	found.Sources = nil
	if q.Sources > 0 {
		found.Sources = found.bestSources(q.Sources, s.names.pullEndpoints(s.node.View()))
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

// maxPaths is the number of ways in which a prompt may be hashed.
const maxPaths = 2

// Paths returns the hashes to search for a prompt. A prompt of hashes is its own path. Tokens have a second path if
// the group's engines send EAGLE pages, because a slot's chains may be of either kind. An unused path is empty. The
// paths are valid until the next call.
func (s *Scorer) Paths(g *catalog.Group, p *Prompt) (paths [maxPaths][]uint64) {
	if p.Kind != Tokens {
		paths[0] = p.Hashes
		return paths
	}
	size := int(g.BlockSize)
	seed := p.Seed()
	content := blockhash.Content{Tokens: p.Tokens, BlockSize: size, Window: size}
	s.locals = content.WithSpans(p.Spans).AppendLocals(s.locals[:0], seed)
	n := len(s.locals)
	if s.node.Bigram(g.ID) {
		content.Window += max(1, int(g.Traits.Lookahead))
		s.locals = content.WithSpans(p.Spans).AppendLocals(s.locals, seed)
		paths[1] = s.locals[n:]
	}
	paths[0] = s.locals[:n:n]
	return paths
}

// Query returns the index query for a path that is not empty. The first sequence hash is the first local hash, so both
// kinds lead to the same partition.
func (s *Scorer) Query(g *catalog.Group, path []uint64) indexer.Query {
	return indexer.Query{
		Group:     indexer.GroupID(g.ID),
		Partition: indexer.PartitionID(s.node.Layout().Partition(g.ID, path[0])),
		Locals:    path,
	}
}

// groupTraits returns the traits of a group that change a score.
func groupTraits(g *catalog.Group) indexer.Traits {
	return indexer.Traits{Hybrid: g.Traits.Hybrid, Chunk: g.Traits.Chunk, MinLoad: g.Traits.MinLoad}
}

// prepareSelection translates the limits into the slots of a view. The tie-break follows the prompt, so that a shared
// prefix does not always select the same workers.
func (s *Scorer) prepareSelection(view *catalog.View, g *catalog.Group, l *Limits, path []uint64) {
	s.selection = indexer.Selection{TopK: min(l.TopK, catalog.MaxSlots), Slots: s.selection.Slots[:0]}
	if len(path) > 0 {
		s.selection.Seed = uint16(path[len(path)-1])
	}
	if l.None() {
		return
	}
	if now, ok := view.GroupByID(g.ID); ok {
		s.selection.Except = s.names.roster(view, now).uncredited
	}
	for _, id := range l.Candidates {
		if w, ok := view.Worker(id); ok && w.Group.ID == g.ID {
			for i := range w.Ranks {
				s.selection.Slots = append(s.selection.Slots, indexer.Slot(w.Ranks[i].Slot))
			}
		}
	}
}

// applyLimits limits the merged scores. It matches candidates by name, because a slot may have been reused since
// prepareSelection.
func (s *Scorer) applyLimits(l *Limits) {
	found := &s.found
	if l.Restricted {
		for p := range found.All {
			if !l.Allows(found.Roster.workerAt(p).Instance) {
				found.remove(p)
			}
		}
	}
	if l.TopK == 0 {
		return
	}
	key := func(p Place, d *Depths) uint64 {
		return s.selection.Key(found.Roster.holders[p].slot, d[indexer.Device], d.Longest())
	}
	s.keys = s.keys[:0]
	for p, d := range found.All {
		s.keys = append(s.keys, key(p, d))
	}
	least := indexer.KthLargest(s.keys, l.TopK)
	for p, d := range found.All {
		if key(p, d) < least || d.Longest() == 0 {
			found.remove(p)
		}
	}
}
