package scoring

import (
	"slices"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/client/prompthash"
)

// The index explains misses from its queries (api.Misses), so exactly one query of each request must count there.
// That of a prompt which was scored by its head follows later (head.go).

// counting says when the query of a pass's whole prompt counts.
type counting int

const (
	countNow      counting = iota
	countIfChosen          // several models serve the name, and the request belongs to the one that gets it
	countedBefore          // by its remembered prefix
)

// holdsAll reports whether any rank or pool holds the tokens. Only then does a node count the query of a prefix.
func holdsAll(found *api.RankScores, tokens int) bool {
	return slices.ContainsFunc(found.Runs, func(run api.Run) bool { return run.Disk >= uint64(tokens) })
}

// count prepares the query of a whole prompt for the index's counts.
func (p *pass) count(q *client.Query) {
	q.SentBefore = uint32(p.sentBefore(q.Hashed))
	q.Uncounted = p.counting != countNow
	size := p.Model.BlockSize
	if p.counting != countIfChosen || size <= 0 {
		return
	}
	hashes := q.Hashed.Hashes
	if hashes == nil {
		hashes = prompthash.Blocks(*q, size)
	}
	if blocks := min(len(hashes), len(q.Tokens)/size); blocks > 0 {
		p.out.uncounted = &client.Query{Model: p.Model.Base, Hashes: hashes[:blocks], TopK: 1, SentBefore: q.SentBefore}
	}
}

// Chosen counts a request under this result's model, unless it has counted already. Call it for the first booking.
// The query runs beside the request, and arrives long before the events of its prefill.
func (r *Result) Chosen() {
	if q, s := r.uncounted, r.scorer; q != nil {
		r.uncounted = nil
		go func() { _, _ = s.cfg.Query(s.ctx, *q) }() // a failure loses only the count
	}
}

// sentBefore returns the leading blocks of a prompt that an engine has computed for its earlier turns. The index
// has not seen those of the turns that were scored by their prefix. It is 0 unless the template keeps them.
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
