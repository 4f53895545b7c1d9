package search

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard"
)

const (
	// One read makes at most maxCalls RPCs plus callsPerMember for each member. A striped partition
	// needs one RPC per owner, and more for hedges and for resending the whole prompt.
	maxCalls       = 8
	callsPerMember = 3
)

// remoteRead is the state of the RPCs of one read. Only the querying goroutine uses it. RPC callbacks
// communicate with it through replies.
type remoteRead struct {
	x        *Searcher
	ctx      context.Context // ends at the request's deadline
	cancel   context.CancelFunc
	hedge    *time.Timer
	replies  chan reply      // its capacity is also the limit on len(calls)
	calls    []call          // all attempts, including those that failed before sending
	deep     shard.StripeSet // stripes that need the whole prompt
	stale    []reply         // responses without a lease, kept as a last resort
	busy     bool            // other requests' remote reads were in progress at the start
	unpaid   int             // hedges beyond the budget
	hedgeWon bool            // a hedge has responded before the RPC that it repeats
	ending   bool            // giveUp has begun, so stale responses are accepted
}

// call is one RPC to an owner for some stripes. Only the querying goroutine uses it.
type call struct {
	peer     *peer
	stripes  shard.StripeSet
	index    uint64 // this node's map index at the request
	head     uint32 // number of hashes sent; 0 means the whole prompt
	hedge    bool   // started by the hedge timer
	inFlight bool   // sent, and its reply has not been processed
	// spent holds the stripes that must not be requested from this owner again.
	spent  shard.StripeSet
	cancel func(error)
	// If the read follows tops, base is the owner's top that the request has named, and sent is by lease.now.
	base *top
	sent time.Duration
}

// reply is the outcome of one call.
type reply struct {
	call int // index into remoteRead.calls
	body []byte
	err  error
}

// failure records why an owner did not supply some stripes.
type failure struct {
	owner   string
	stripes shard.StripeSet
	err     error
}

var (
	errEnded    = errors.New("this node is shutting down")
	errNotAlive = errors.New("not alive")
)

// startRemote sends x.req to other owners, and x.rpcs.wait must then complete it. Their contract:
//
//   - Selection. Only ready owners in the current view are used. Live owners come first, then those
//     that cover the most stripes, then the cheapest (recent latency times RPCs in flight). A stripe
//     is requested from an owner once per view. An owner that seems dead is tried only when no other
//     is left, and at most once a second.
//   - Scatter. RPCs for different stripes run in parallel. Apart from hedges, a stripe has one at a time.
//   - Batching. If other remote reads are in progress, RPCs wait until the runnable goroutines have
//     added theirs, and are sent in one write per peer. Otherwise they are sent immediately.
//   - Hedging. After the pacer's delay, outstanding stripes are also requested from other owners. The
//     first usable response for a stripe wins. About one RPC in ten may be hedged. Beyond that budget,
//     RPCs are hedged after half of the deadline for as long as such hedges win (see pacer).
//   - Failure. After an error or an unusable response, the next owner is tried immediately. Neither that
//     nor the whole prompt after a head waits for another RPC in flight.
//   - Stale owners. A response without a lease is used only if no other owner supplies its stripes,
//     or if this node has no lease either.
//   - Stale plans (rule Q2). If an owner rejects stripes at a later map index, this node catches up
//     and plans again. When no other owner is left, it checks whether it has become an owner itself.
//   - Slots (rule Q7). Slots that are unreadable in the first response for a stripe are requested from
//     the next owner, at or above the pin, until no slot or no owner is left.
//   - Time. The read ends at the request's deadline or when its context ends. A response is merged
//     only after this node's view has reached the response's map index.
//   - Cleanup. On return, all RPCs in flight are cancelled. The channel has capacity for every reply,
//     so late replies block no goroutine.
//   - Result. x.shortfall lists what is still missing, with each owner's reason.
func (x *Searcher) startRemote() {
	s := x.s
	if x.onWait != nil {
		x.onWait()
	}
	if limit := maxCalls + callsPerMember*len(s.deps.View().Members); cap(x.replies) != limit {
		x.replies = make(chan reply, limit)
	}
	x.waiting++
	x.rpcs = remoteRead{x: x, calls: x.calls[:0], replies: x.replies, deep: x.hints.deep, busy: s.remoteReads.Add(1) > x.waiting}
	f := &x.rpcs
	f.ctx, f.cancel = x.context()
	f.scatter(x.wanted(), false)
	f.hedge = time.NewTimer(f.hedgeDelay())
}

// hedgeDelay allows for the time to send a long request. The pacer's delay is that of usual ones, so each long request
// would otherwise be hedged, and delay small reads on the connections to both owners.
func (f *remoteRead) hedgeDelay() time.Duration {
	const perByte = 8 * time.Nanosecond // 1 Gb/s
	s := f.x.s
	if s.cfg.Hedge != 0 {
		return s.pacer.delay()
	}
	sending := time.Duration(max(len(f.x.encoded)-maxQuickRequest, 0)) * perByte
	return min(s.pacer.delay()+sending, s.cfg.Deadline/2)
}

// wait takes replies until the read is complete or has run out of owners or time.
func (f *remoteRead) wait() {
	defer f.end()
	x := f.x
	for x.wanted()&f.inFlight() != 0 || f.followMoves() {
		select {
		case r := <-f.replies:
			f.take(r)
			f.followUp(f.calls[r.call].stripes)
		case <-f.hedge.C:
			f.takeArrived()
			if x.s.pacer.mayHedge() && f.scatter(x.wanted(), true) {
				f.hedge.Reset(f.hedgeDelay())
			}
		case <-f.ctx.Done():
			f.takeArrived()
			f.timeout()
			x.readLocal()
			f.giveUp()
			return
		}
	}
	if x.wanted() != 0 {
		f.giveUp()
	}
}

// followUp requests what is still wanted after a reply for the given stripes. Another RPC for those is no reason to
// wait, because one of the two was slow enough to be hedged.
func (f *remoteRead) followUp(replied shard.StripeSet) {
	wanted := f.x.wanted()
	inFlight := f.inFlight()
	f.scatter(wanted&^inFlight, false)
	f.scatter(wanted&inFlight&replied, true)
}

// followMoves reads the stripes that have moved to this node, and requests those that moved away
// again during that read. It reports whether it started an RPC.
func (f *remoteRead) followMoves() bool {
	if f.x.wanted() == 0 {
		return false
	}
	f.x.readLocal()
	return f.scatter(f.x.wanted(), false)
}

// end cancels the RPCs in flight. If there are any, it drops the channel, which their replies will use.
func (f *remoteRead) end() {
	err := context.Canceled
	if f.ctx.Err() != nil {
		err = f.ctx.Err()
	}
	for _, c := range f.calls {
		if c.inFlight {
			c.cancel(err)
			f.x.replies = nil
		}
	}
	if f.unpaid > 0 && !f.hedgeWon {
		f.x.s.pacer.owe(f.unpaid)
	}
	clear(f.calls)
	f.x.calls = f.calls
	f.hedge.Stop()
	f.cancel()
	f.x.waiting--
	f.x.s.remoteReads.Add(-1)
	*f = remoteRead{}
}

// context returns the context of the request with its deadline.
func (x *Searcher) context() (context.Context, context.CancelFunc) {
	ctx := x.ctx
	if ctx == nil {
		ctx = context.Background()
	}
	if x.deadline.IsZero() { // start the clock at the first RPC; earlier local reads take negligible time
		x.deadline = time.Now().Add(x.s.cfg.Deadline)
	}
	return context.WithDeadline(ctx, x.deadline)
}

// inFlight returns the stripes of all RPCs in flight.
func (f *remoteRead) inFlight() (stripes shard.StripeSet) {
	for i := range f.calls {
		if f.calls[i].inFlight {
			stripes |= f.calls[i].stripes
		}
	}
	return stripes
}

// takeArrived processes queued replies. On a busy node, they may be ready together with an expired timer.
func (f *remoteRead) takeArrived() {
	for len(f.replies) > 0 {
		f.take(<-f.replies)
	}
}

// take merges a reply, or records why it cannot be used.
func (f *remoteRead) take(r reply) {
	x := f.x
	s := f.x.s
	c := &f.calls[r.call]
	c.inFlight = false
	if r.err != nil {
		x.counters().failed(r.err)
		f.fail(c, r.err)
		return
	}
	a := &x.remote
	if err := f.decode(c, r.body, a); err != nil {
		x.counters().bad.Add(1)
		f.fail(c, err)
		return
	}
	if a.status != statusOK {
		x.counters().notOwner.Add(1)
		f.replan(c, c.stripes, a)
		return
	}
	a.index = max(a.index, c.index) // the owner has waited for an equivalent view
	if err := s.catchUp(f.ctx, a.index); err != nil {
		x.counters().behind.Add(1)
		x.failures = append(x.failures, failure{c.peer.name, c.stripes, err})
		return
	}
	if refused := c.stripes & a.except; refused != 0 {
		f.replan(c, refused, a)
	}
	deep := c.head > 0 && (a.open || reaches(a.scores.Scores, c.head))
	if c.head > 0 && f.busy {
		s.heads.note(x.req.query.Partition, deep)
	}
	switch {
	case deep && f.ctx.Err() != nil:
		f.fail(c, f.ctx.Err())
		return
	case deep:
		f.deep |= c.stripes
		c.spent = 0
		return
	case a.index < s.horizonAt(x.pin).slots && x.pending&^a.except == 0: // the RPC was sent before the first response set the pin
		f.fail(c, fmt.Errorf("answered at map index %d, below %d", a.index, x.pin))
		c.spent = 0
		return
	case !a.current && !f.ending && s.lease.held(latest):
		f.stale = append(f.stale, r)
		return
	}
	f.accept(c, a)
}

// decode decodes the reply to a call, and keeps the top in it.
func (f *remoteRead) decode(c *call, body []byte, a *readResponse) error {
	if followed := f.x.hints.followed; followed != nil {
		t, response, err := decodeTopUpdate(body, c.base, c.sent)
		if err != nil {
			return err
		}
		if t != nil {
			followed.put(c.peer, t)
		}
		body = response
	}
	return decodeResponse(body, &f.x.req, a)
}

// accept merges a usable response into the result.
func (f *remoteRead) accept(c *call, a *readResponse) {
	x := f.x
	if c.hedge && c.stripes&f.inFlight() != 0 {
		x.counters().hedgesWon.Add(1)
		f.hedgeWon = true
	}
	if a.paused && !x.paused {
		x.shortfall.add(missingRank{cause: pausedAtOwner})
	}
	x.merge(c.peer.name, a)
	x.checkLease(x.pin)
}

// reaches reports whether any slot holds depth blocks, in any tier.
func reaches(scores indexer.Table, depth uint32) bool {
	return slices.ContainsFunc(scores, func(r indexer.SetRow) bool { return r.Depth[indexer.NumTiers-1] >= depth })
}

// replan records that an owner has rejected stripes. If the owner has a later shard map, this node
// catches up, and the stripes may be requested again from any owner in that map.
func (f *remoteRead) replan(c *call, refused shard.StripeSet, a *readResponse) {
	x := f.x
	s := f.x.s
	x.failures = append(x.failures, failure{c.peer.name, refused, rejection{a.status, a.index}})
	if a.index <= c.index {
		return
	}
	x.counters().replans.Add(1)
	if err := s.catchUp(f.ctx, a.index); err != nil {
		x.failures = append(x.failures, failure{s.cfg.Name, refused, err})
		return
	}
	for i := range f.calls {
		if !f.calls[i].inFlight {
			f.calls[i].spent &^= refused
		}
	}
}

// timeout records a failure for each RPC that is still in flight.
func (f *remoteRead) timeout() {
	for i := range f.calls {
		if c := &f.calls[i]; c.inFlight {
			f.x.counters().failed(f.ctx.Err())
			f.fail(c, f.ctx.Err())
		}
	}
}

// giveUp finishes a read that has run out of owners or time. It merges the stale responses that are
// still useful, and records what remains missing.
func (f *remoteRead) giveUp() {
	x := f.x
	f.ending = true
	for _, r := range f.stale {
		if x.wanted()&f.calls[r.call].stripes != 0 {
			f.take(r)
		}
	}
	if x.wanted() == 0 {
		return
	}
	plan := x.s.plan()
	if x.pending == shard.AllStripes {
		x.pin = plan.view.Index
	}
	x.checkLease(x.pin)
	x.shortfall.addStripes(x, plan)
	x.shortfall.addSlots(x, plan.view)
}

func (f *remoteRead) fail(c *call, err error) {
	f.x.failures = append(f.x.failures, failure{c.peer.name, c.stripes, err})
}
