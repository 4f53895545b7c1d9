package search

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard"
)

// followedTops has a coordinator's tops of one key. It is safe for concurrent use.
type followedTops struct {
	lastRead atomic.Int64 // by lease.now
	byOwner  sync.Map     // *peer to *top, which may have expired
}

// of returns the latest top of an owner, or nil.
func (f *followedTops) of(owner *peer) *top {
	known, _ := f.byOwner.Load(owner)
	t, _ := known.(*top)
	return t
}

// put keeps an owner's top unless a later one has overtaken it. Losing a race only shortens the time until the next RPC.
func (f *followedTops) put(owner *peer, t *top) {
	if known := f.of(owner); known == nil || known.taken < t.taken {
		f.byOwner.Store(owner, t)
	}
}

// dropIdle frees the tops that have not been renewed for topIdle, and reports whether no read has come for that long.
func (f *followedTops) dropIdle(now time.Duration) (idle bool) {
	for owner, known := range f.byOwner.Range {
		if now-known.(*top).taken > topIdle {
			f.byOwner.Delete(owner)
		}
	}
	return now-time.Duration(f.lastRead.Load()) > topIdle
}

// topHints is what the tops say about the owners that a read must still ask. Expired tops contribute too.
type topHints struct {
	followed *followedTops   // nil if the read's RPCs ask for no tops
	deep     shard.StripeSet // stripes whose owner has an exit of the query, and so needs the whole prompt
	young    shard.StripeSet // stripes with a usable top that needs no renewal yet
	head     uint32          // the hashes that the other owners need
}

// follow returns the tops for the current read, or nil if tops would not pay for themselves.
//
// A read that needs a single RPC uses none, so a small cluster's scores are always read from the trees. Neither
// does a read that comes later than a top would have lasted.
func (x *Searcher) follow(p *plan, now time.Duration) *followedTops {
	segment := p.segment(x.req.query.Partition)
	if !segment.striped || x.req.kind != kindScore || x.uncounted || !p.view.Supports(state.Protocol16) {
		return nil
	}
	if slices.ContainsFunc(segment.others, func(o remoteOwner) bool { return x.pending&^o.stripes == 0 }) {
		return nil
	}
	key := x.req.topKey()
	known, ok := x.s.tops.followed.Load(key)
	if !ok {
		known, _ = x.s.tops.followed.LoadOrStore(key, new(followedTops))
	}
	followed := known.(*followedTops)
	if previous := time.Duration(followed.lastRead.Swap(int64(now))); now-previous > topLifetime {
		return nil
	}
	return followed
}

// readTops merges the responses that the owners' tops have for the pending stripes.
func (x *Searcher) readTops() {
	s := x.s
	p := s.plan()
	now := s.lease.now()
	x.hints.followed = x.follow(p, now)
	if x.hints.followed == nil {
		return
	}
	earliest := s.earliestTop(now)
	lowestIndex := s.horizonAt(p.view.Index).owners // which an RPC would make the owner wait for
	x.hashes.reset(x.req.query.Locals, x.req.sequence)
	used := 0
	for _, o := range p.segment(x.req.query.Partition).others {
		if o.stripes&x.pending == 0 {
			continue
		}
		t := x.hints.followed.of(o.peer)
		if t == nil {
			continue
		}
		current := t.taken >= earliest && s.deps.Alive(o.name)
		sameMap := t.index >= lowestIndex && t.needs <= p.view.Index
		usable := current && sameMap && s.tops.afterHandovers(t.taken, ^t.except)
		if usable && now-t.taken < topRenewal {
			x.hints.young |= ^t.except
		}
		prefix := t.covering(&x.hashes)
		if prefix == nil {
			x.hints.deep |= o.stripes
			continue
		}
		x.hints.head = max(x.hints.head, prefix.depth+1)
		if usable && x.mergeTop(o.name, t, prefix, p.view.Index) {
			used++
		}
	}
	if used > 0 {
		x.topsUsed += used
		x.counters().topsUsed.Add(uint64(used))
		x.checkLease(x.pin)
	}
}

// baseFor returns the top whose changes a request to an owner asks for. It is nil if there is none yet.
func (h *topHints) baseFor(owner *peer, stripes shard.StripeSet) *top {
	if stripes&^h.young == 0 {
		return &noChanges
	}
	return h.followed.of(owner)
}

// mergeTop merges the scores of a prefix as the owner's response at a map index. It fails if they are malformed.
func (x *Searcher) mergeTop(owner string, t *top, prefix *topPrefix, index uint64) bool {
	a := &x.remote
	a.empty()
	r := decoder{b: prefix.scores}
	r.result(&x.req, a)
	if r.bad || len(r.b) != 0 {
		return false
	}
	a.status = statusOK
	a.current = true
	a.index = index
	a.except = t.except
	a.unreadable.Set(t.unreadable)
	x.merge(owner, a)
	return true
}

// UsedTops reports whether the request has taken scores from a top instead of an owner's trees.
func (x *Searcher) UsedTops() bool { return x.topsUsed > 0 }
