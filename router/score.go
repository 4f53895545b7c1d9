package router

import (
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// prompt is the subject of a query. kind selects whether tokens, locals or sequence holds it.
type prompt struct {
	tokens   []uint32
	spans    []blockhash.Span // multimodal items among the tokens
	locals   []uint64
	sequence []uint64
	limits   limits
	hints    peerHints // nil = none
	kind     promptKind
	seed     uint64 // namespace, for tokens
}

func (p *prompt) blocks(blockSize uint32) int {
	return max(len(p.tokens)/int(max(blockSize, 1)), len(p.locals), len(p.sequence))
}

type promptKind uint8

const (
	promptTokens promptKind = iota
	promptLocals
	promptSequence
)

// scores is the result of a search: the searcher's board, and the names of its places.
type scores struct {
	names  *groupNames
	board  *board
	paths  [2][]uint64 // local hashes that were searched
	hinted bool        // a score on the board comes from a peer's dump
	blocks int         // complete blocks of the prompt
	Completeness
}

// tokens returns a depth in tokens.
func (s *scores) tokens(depth uint32) uint64 {
	return uint64(depth) * uint64(s.names.group.BlockSize)
}

// search scores a prompt in a group. The result is valid until the next search on s. Its Completeness is not
// set: the caller obtains that after the request's last index read.
//
// A slot may be reused while the query runs, and nodes apply the Raft log at different times. Slots are
// therefore resolved in a view taken after the search, and only incarnations that began at or before the
// read's pin are credited (see Searcher.Pin).
func (r *Router) search(s *searcher, g *catalog.Group, p prompt) scores {
	out, before := scores{board: &s.board}, r.cluster.View()
	out.paths = r.hashings(s, g, p, &out.blocks)
	r.prepareSelection(s, g, &p.limits, out.paths[0])
	for i, locals := range out.paths {
		if len(locals) > 0 {
			if g.Traits == (catalog.Traits{}) && p.hints == nil {
				s.matchSelected(r.query(g, locals), &s.scores[i])
			} else { // traits and hints change the order of the rows
				s.Match(r.query(g, locals), &s.scores[i])
			}
			s.pins[i] = s.Pin()
			if g.Traits != (catalog.Traits{}) {
				s.applyTraits(g.Traits, r.query(g, locals), &s.scores[i])
			}
		}
	}
	view := r.cluster.View()
	now, ok := view.GroupByID(g.ID)
	if !ok { // the group and all its slots were removed
		out.names = &groupNames{group: g}
		s.board.reset(0)
		return out
	}
	out.names = r.names.of(view, now)
	if p.limits.none() { // a limited query is no evidence about the ranks that it drops
		out.names.queries.Add(1)
	}
	s.board.reset(len(out.names.ranks))
	for i, locals := range out.paths {
		if len(locals) > 0 {
			s.collect(out.names, i, before)
		}
	}
	for _, p := range out.names.unindexed { // never credited, although they may hold the prompt
		s.behind.add(out.names.ranks[p].instance, out.names.ranks[p].rank, catalog.Unindexed)
	}
	if s.hinted = s.hinted[:0]; p.hints != nil {
		p.hints.raise(s, out.names, &p, out.paths[0])
	}
	s.limitBoard(out.names, &p.limits)
	out.hinted = slices.ContainsFunc(s.hinted, func(p place) bool { return s.board.at(p) != depths{} })
	return out
}

// query returns the index query for a path of local hashes.
func (r *Router) query(g *catalog.Group, locals []uint64) indexer.Query {
	return indexer.Query{
		Group: indexer.GroupID(g.ID), Locals: locals,
		Partition: indexer.PartitionID(r.cluster.Layout().Partition(g.ID, locals[0], 0)),
	}
}

// hashings returns the paths of local hashes to search for the prompt, and sets blocks to its number of complete
// blocks. There are two paths if the group's engines send EAGLE pages, because a slot's chains may be of either
// kind. The paths are valid until the next call.
func (r *Router) hashings(s *searcher, g *catalog.Group, p prompt, blocks *int) (paths [2][]uint64) {
	size := int(g.BlockSize)
	switch p.kind {
	case promptLocals:
		*blocks = len(p.locals)
		paths[0] = p.locals
	case promptSequence:
		*blocks = len(p.sequence)
		paths[0] = r.localsFromSequence(s, g, p.sequence)
	case promptTokens:
		*blocks = len(p.tokens) / size
		content := blockhash.Content{Tokens: p.tokens, BlockSize: size, Window: size}
		s.locals = content.WithSpans(p.spans).AppendLocals(s.locals[:0], p.seed)
		n := len(s.locals)
		if r.cluster.Bigram(g.ID) {
			content.Window += max(1, int(g.Traits.Lookahead))
			s.locals = content.WithSpans(p.spans).AppendLocals(s.locals, p.seed)
			paths[1] = s.locals[n:]
		}
		paths[0] = s.locals[:n:n]
	}
	return paths
}

// localsFromSequence converts sequence hashes to local hashes, for as many blocks as the index has on that path.
func (r *Router) localsFromSequence(s *searcher, g *catalog.Group, sequence []uint64) []uint64 {
	if len(sequence) == 0 {
		return nil
	}
	q := r.query(g, sequence[:1]) // the first sequence hash is the first local hash
	s.locals = s.AppendPath(s.locals[:0], indexer.SequenceQuery{
		Group: q.Group, Partition: q.Partition, Sequence: sequence,
	})
	return s.locals
}

// collect puts the rows of one path's match on the board. before is a view from before the match.
func (s *searcher) collect(names *groupNames, path int, before *catalog.View) {
	pin := s.pins[path]
	put := func(slot indexer.Slot, d *depths) {
		if int(slot) >= len(names.places) {
			return
		}
		p := names.places[slot]
		if p < 0 || names.settled[p] > pin && !s.credits(names, p, pin, before) {
			return
		}
		names.noteMatch(p)
		s.board.raise(p, *d)
	}
	var d depths // written only when it changes, because a load right after four stores stalls
	for _, row := range s.scores[path].Rows {
		if row.Depth != d[0] {
			d = depths{row.Depth, row.Depth, row.Depth, row.Depth}
		}
		put(row.Slot, &d)
	}
	for i, row := range s.scores[path].Tiers {
		put(row.Slot, (*depths)(&s.scores[path].Tiers[i].Depth))
	}
}

// credits reports whether a rank that is not settled at the pin counts, and notes it as behind if so.
func (s *searcher) credits(names *groupNames, p place, pin uint64, before *catalog.View) bool {
	n := &names.ranks[p]
	if n.incarnation > pin || n.standing == catalog.Dead || n.joining {
		return false
	}
	if n.standingSince > pin && before.Joining(names.group.ID, uint32(n.slot)) {
		return false // its first replay ended during the match
	}
	s.behind.add(n.instance, n.rank, n.standing)
	return true
}

// slotCheck returns a predicate that reports whether a rank still holds its slot in the current view.
func (r *Router) slotCheck(names *groupNames) func(*rankName) bool {
	now, ok := r.cluster.View().GroupByID(names.group.ID)
	return func(n *rankName) bool {
		if now == names.group {
			return true
		}
		if !ok { // the group and all its slots were removed
			return false
		}
		h, live := now.Holder(uint32(n.slot))
		return live && h.Life == n.incarnation
	}
}
