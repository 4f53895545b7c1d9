package scoring

import (
	"slices"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/client/prompthash"
)

// The index explains cache misses from the queries that it receives (api.Misses), so exactly one query of each
// request must count there. For a prompt that was scored by its head, the query that counts follows later
// (head.go).

// counting says when the query for a pass's whole prompt counts in the index's statistics.
type counting int

const (
	countNow      counting = iota
	countIfChosen          // several models serve the name, and the request counts for the model that gets it
	countedBefore          // the query for the remembered prefix has already counted
)

// holdsAll reports whether any rank or pool holds at least the given tokens. A node counts the query for a
// remembered prefix only in that case.
func holdsAll(found *api.RankScores, tokens int) bool {
	return slices.ContainsFunc(found.Runs, func(run api.Run) bool { return run.Disk >= uint64(tokens) })
}

// count sets the fields of a whole prompt's query that the index's statistics need. If the request counts only
// under the chosen model, count also prepares the query that Chosen sends.
func (p *pass) count(q *client.Query) {
	q.SentBefore = uint32(p.sentBefore(q.Hashed))
	q.Uncounted = p.counting != countNow
	if p.counting != countedBefore {
		p.addSketch(q)
	}
	size := p.Model.BlockSize
	if p.counting != countIfChosen || size <= 0 {
		return
	}
	hashes := q.Hashed.Hashes
	if hashes == nil {
		hashes = prompthash.Blocks(*q, size)
	}
	if blocks := min(len(hashes), len(q.Tokens)/size); blocks > 0 {
		p.out.uncounted = &client.Query{Model: p.Model.Base, Hashes: hashes[:blocks], TopK: 1, SentBefore: q.SentBefore, LowerBound: q.LowerBound, Sketch: q.Sketch}
	}
}

// Chosen counts the request under this result's model, unless it has counted already. Call Chosen for the first
// booking. The query runs beside the request, and reaches the index long before the events of the request's
// prefill.
func (r *Result) Chosen() {
	if q, s := r.uncounted, r.scorer; q != nil {
		r.uncounted = nil
		go func() { _, _ = s.cfg.Query(s.ctx, *q) }() // a failure loses only the count
	}
}

// sentBefore returns how many leading blocks of the prompt an engine has computed for the conversation's earlier
// turns. The index needs this number because it never saw the later blocks of a turn that was scored by its
// prefix. The result is 0 unless the chat template keeps the earlier tokens.
func (p *pass) sentBefore(now client.Blocks) int {
	old := p.known.prefix
	if old == nil || old.blockSize != now.Size || p.known.rank == 0 || p.known.sessionOnly {
		return 0
	}
	if !slices.Equal(old.hashes, now.Hashes[:min(len(old.hashes), len(now.Hashes))]) {
		return 0
	}
	computable := p.out.tokens - 1
	tokens := 0
	switch {
	case p.known.bytes == p.history.Last().Bytes: // the request is repeated
		tokens = computable
	case !p.appends():
	case p.known.unseen: // the messages after the known turn may never have been sent
		tokens = p.known.tokens
	default:
		tokens = p.cachedUpTo(p.findReply())
	}
	return min(tokens, computable) / now.Size
}
