package search

import (
	"math"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// ScoreSets replaces each result in out by that of the read at the same index, with its selection applied. The owners
// compute the final scores, and all reads share one round. Pin then returns the lowest of their map indexes.
func (x *Searcher) ScoreSets(reads []indexer.Read, out []indexer.Sets) {
	x.lowestPin = math.MaxUint64
	x.scoreTogether(reads, out)
	x.pin = min(x.lowestPin, x.s.deps.View().Index)
}

// scoreTogether sends the RPCs of all reads before it waits for any.
func (x *Searcher) scoreTogether(reads []indexer.Read, out []indexer.Sets) {
	if len(reads) == 0 {
		return
	}
	if len(reads[0].Locals) == 0 {
		out[0].Reset()
		out[0].Details = reads[0].Details
		x.scoreTogether(reads[1:], out[1:])
		return
	}
	x.req.setScore(&reads[0])
	x.start()
	if len(reads) > 1 {
		x.companion().scoreTogether(reads[1:], out[1:])
	}
	x.finish()
	out[0], x.local.scores = x.local.scores, out[0]
	out[0].Details = reads[0].Details
	x.req.selection = indexer.Selection{}
	x.scratch.selector.ApplyToSets(&reads[0].Selection, &out[0])
}

// companion returns the Searcher for a further read in the same round. It shares the request and the local reader.
func (x *Searcher) companion() *Searcher {
	if x.further == nil {
		x.further = &Searcher{s: x.s, reader: x.reader, scratch: x.scratch, request: x.request}
	}
	return x.further
}

func (q *readRequest) setScore(r *indexer.Read) {
	q.kind = kindScore
	q.query = r.Query
	q.sequence = r.Sequence
	q.traits = r.Traits
	q.details = r.Details
	q.selection = sendable(&r.Selection)
}

// score serves a kindScore request from the local trees, without its selection.
func (s *scratch) score(r indexer.Reader, q *readRequest, out *indexer.Sets) {
	s.scorer.ScoreSets(r, &indexer.Read{Query: q.query, Sequence: q.sequence, Traits: q.traits, Details: q.details}, out)
}

// sendable returns a selection, or none if it exceeds the limit on rows in a request.
func sendable(sel *indexer.Selection) indexer.Selection {
	if len(sel.Slots)+len(sel.Except) > catalog.MaxSlots {
		return indexer.Selection{}
	}
	return *sel
}

// selectRows applies the selection at an owner. It first removes unreadable slots, because their rows
// are invalid and must not displace others.
func (s *scratch) selectRows(sel *indexer.Selection, a *readResponse) {
	if sel.TopK == 0 && len(sel.Slots) == 0 {
		return
	}
	a.scores.Remove(a.unreadable)
	s.selector.ApplyToSets(sel, &a.scores)
}
