package search

import (
	"context"
	"errors"
	"runtime"
	"slices"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard"
)

// scatter greedily covers stripes with RPCs, and reports whether it started any.
func (f *remoteRead) scatter(stripes shard.StripeSet, hedge bool) (launched bool) {
	s := f.x.s
	for stripes != 0 && len(f.calls) < cap(f.replies) && f.ctx.Err() == nil {
		plan := s.plan()
		segment := plan.segment(f.x.req.query.Partition)
		o := f.choose(segment.others, stripes)
		if o.peer == nil {
			break
		}
		c := call{peer: o.peer, stripes: o.stripes, spent: o.stripes, index: max(plan.view.Index, f.x.pin), hedge: hedge}
		switch {
		case !s.deps.Alive(o.name) && !o.probe(time.Now()):
			f.fail(&c, errNotAlive)
		case !s.begin():
			f.fail(&c, errEnded)
		default:
			if segment.striped && f.startsWithHead(c.stripes) {
				c.head = f.head()
			}
			f.launch(&c)
			stripes &^= c.stripes
			launched = true
		}
		f.calls = append(f.calls, c)
	}
	if launched && f.busy {
		runtime.Gosched()
		s.deps.Flush()
	}
	return launched
}

// choose returns the best owner and the subset of stripes to request from it. The peer is nil if none is left.
func (f *remoteRead) choose(owners []remoteOwner, stripes shard.StripeSet) (best remoteOwner) {
	now := time.Now()
	var bestRank [3]float64
	from := int(f.x.s.rotation.Add(1)) // rotate among equally ranked owners
	for i := range owners {
		o := owners[(from+i)%len(owners)]
		o.stripes &= stripes
		for k := range f.calls {
			if f.calls[k].peer == o.peer {
				o.stripes &^= f.calls[k].spent
			}
		}
		if o.stripes == 0 {
			continue
		}
		rank := [3]float64{1, -float64(o.stripes.Len()), o.price(now)} // the lowest wins
		if f.x.s.deps.Alive(o.name) {
			rank[0] = 0
		}
		if best.peer == nil || slices.Compare(rank[:], bestRank[:]) < 0 {
			best = o
			bestRank = rank
		}
	}
	return best
}

// launch sends c. The caller must append c to f.calls next, because the reply refers to that index.
func (f *remoteRead) launch(c *call) {
	s := f.x.s
	p := c.peer
	q := f.x.req
	q.index = s.horizonAt(c.index).owners
	q.except = ^c.stripes
	q.uncounted = f.x.uncounted
	if c.head > 0 {
		q.query.Locals = q.query.Locals[:c.head]
	}
	method := Method
	f.x.encoded = f.x.encoded[:0]
	if f.x.hints.followed != nil {
		method = methodWithTop
		c.base = f.x.hints.baseFor(p, c.stripes)
		c.sent = s.lease.now()
		f.x.encoded = appendTopPosition(f.x.encoded, c.base)
	}
	f.x.encoded = appendRequest(f.x.encoded, &q)
	if c.hedge {
		f.x.counters().hedges.Add(1)
		if !s.pacer.spend() {
			f.unpaid++
		}
	} else {
		s.pacer.earn()
	}
	f.x.counters().calls.Add(1)
	f.x.owners++
	p.inFlight.Add(1)
	start := time.Now()
	replies := f.replies
	number := len(f.calls)
	deadline, _ := f.ctx.Deadline()
	c.inFlight = true
	ask := s.deps.Ask
	if f.busy {
		ask = s.deps.AskBatched
	}
	c.cancel = ask(p.name, method, deadline.Sub(start), f.x.encoded, func(body []byte, err error) {
		defer s.end()
		end := time.Now()
		p.inFlight.Add(-1)
		took := end.Sub(start)
		switch {
		case err == nil:
			s.pacer.note(took)
			p.note(took, end)
		case errors.Is(err, context.Canceled): // another owner responded first, or the client is gone
			p.note(took, end)
		default:
			p.note(s.cfg.Deadline, end)
		}
		replies <- reply{call: number, body: body, err: err}
	})
}

// Most owners of a striped partition hold only the start of a prompt. The first request to each owner
// therefore carries only a prefix of the hashes, the head. Owners that match all of it get the whole prompt.
const (
	// headHashes is the longest head (16 KiB). A read without concurrent remote reads uses it, because
	// a second round trip would take longer than sending the extra bytes.
	headHashes = 2048
	// minHeadHashes is the shortest head. A shorter one saves little compared with the fixed cost of an RPC.
	minHeadHashes = 128
)

// headSizes learns, for a busy node, the head that about one owner in nine matches. Partitions have
// different system prompts, so each has its own size, stored as the excess over minHeadHashes.
// Racing updates may be lost.
type headSizes [256]atomic.Uint32

func (h *headSizes) of(p indexer.PartitionID) *atomic.Uint32 { return &h[int(p)%len(h)] }

// choose returns how many hashes of a query to send first, or 0 for all.
func (h *headSizes) choose(q *indexer.Query, busy bool) uint32 {
	if head := minHeadHashes + h.of(q.Partition).Load(); busy && len(q.Locals) > 2*int(head) {
		return head
	}
	if len(q.Locals) > headHashes {
		return headHashes
	}
	return 0
}

// note records whether an owner matched all of a head.
func (h *headSizes) note(p indexer.PartitionID, matched bool) {
	head := minHeadHashes + h.of(p).Load()
	if matched {
		head += head / 16
	} else {
		head -= head / 128
	}
	h.of(p).Store(min(max(head, minHeadHashes), headHashes) - minHeadHashes)
}

// head returns how many hashes to send first, or 0 for all. A head includes the shared prefix, if a top has shown that.
func (f *remoteRead) head() uint32 {
	q := &f.x.req.query
	head := f.x.s.heads.choose(q, f.busy)
	if head == 0 || int(f.x.hints.head) >= len(q.Locals) {
		return 0
	}
	return max(head, f.x.hints.head)
}

// startsWithHead reports whether the owner of some stripes of a striped partition may get only a head.
func (f *remoteRead) startsWithHead(stripes shard.StripeSet) bool {
	return f.x.req.kind == kindScore && stripes&f.deep == 0 && !f.likelyDeep(stripes)
}

// likelyDeep reports whether the owner of some stripes should get the whole prompt at once. A long prompt usually
// continues a conversation, which this last owner has if no other does. A wrong guess costs less than an RPC.
func (f *remoteRead) likelyDeep(stripes shard.StripeSet) bool {
	n := len(f.x.req.query.Locals)
	lastOwner := stripes == f.x.pending
	fewHeadsLong := n > headHashes && n <= 4*headHashes
	return lastOwner && fewHeadsLong && !reaches(f.x.local.scores.Scores, headHashes)
}
