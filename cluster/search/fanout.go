package search

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard"
)

const (
	// maxCalls bounds the calls for one question, beyond callsPerMember for each member: a
	// striped partition needs a call per owner, and then hedges and full prompts.
	maxCalls, callsPerMember = 8, 3
	// maxWhy bounds what is repeated of an error.
	maxWhy = 200
)

// call is one request to an owner for some stripes.
type call struct {
	peer    *peer
	stripes shard.StripeSet
	index   uint64 // map index in the request
	head    uint32 // hashes sent, if not the whole prompt
	hedge   bool
	flying  bool
	// spent are the stripes that this owner is not asked for again.
	spent  shard.StripeSet
	cancel func(error)
}

// reply is the outcome of one call.
type reply struct {
	call int
	body []byte
	err  error
}

// failure is why an owner's answer for some stripes is missing.
type failure struct {
	owner   string
	stripes shard.StripeSet
	why     string
}

var (
	errEnded    = errors.New("this node is shutting down")
	errNotAlive = errors.New("not alive")
)

// askOthers answers what is left of x.question by calls to other owners. Its contract:
//
//   - Selection. Only owners that the log calls ready in the present view are asked. Those
//     that are alive come first, then those that cover the most stripes, then those whose calls
//     cost least (recent latency times calls under way). An owner is asked once for a stripe
//     under one view. One that seems dead is asked only when no other is left, and at most
//     once a second.
//   - Scatter. Calls for different stripes run in parallel, one at a time for each stripe.
//   - Batching. Beside other questions, calls wait until the runnable goroutines have added
//     theirs, and leave in one write per peer. A lone question's calls leave at once.
//   - Hedging. After the pacer's delay, calls are left running and their stripes are requested
//     from other owners too; the first usable answer for a stripe counts. About every tenth
//     call may be hedged early, any may after half of the deadline.
//   - Failure. An error, or an answer that cannot be used, leads to the next owner at once.
//   - Stale owners. An answer without a lease is used only if no other owner supplies its stripes.
//   - Stale plans (rule Q2). An owner that says it is none, at a later map index than ours,
//     makes this node catch up and choose again. When no other owner is left, this node
//     looks whether it has become one itself.
//   - Slots (rule Q7). What the first answer for a stripe could not read is asked of the
//     next owner, at or above the pin, until no slot or no owner is left.
//   - Time. Everything ends with the deadline of the request or its context, whichever is
//     first. An answer counts only once this node's view has reached its map index.
//   - Clean-up. On return every call that is still running is cancelled. Its answer goes
//     nowhere: the channel has room for all of them, so no goroutine is left waiting.
//   - Result. What is still missing is in x.lacks, with the reason of every owner asked.
func (x *Searcher) askOthers() {
	s := x.s
	if x.onWait != nil {
		x.onWait()
	}
	busy := s.asking.Add(1) > 1
	defer s.asking.Add(-1)
	ctx, cancel := x.context()
	defer cancel()
	if limit := maxCalls + callsPerMember*len(s.deps.View().Members); cap(x.replies) != limit {
		x.replies = make(chan reply, limit)
	}
	f := fan{x: x, ctx: ctx, calls: x.calls[:0], replies: x.replies, busy: busy}
	defer f.end()
	f.scatter(x.wanted(), false)
	hedge := time.NewTimer(s.pacer.delay())
	defer hedge.Stop()
	for x.wanted()&f.flying() != 0 || f.followMoves() {
		select {
		case r := <-f.replies:
			f.take(r)
			f.scatter(x.wanted()&^f.flying(), false)
		case <-hedge.C:
			f.takeArrived()
			if f.scatter(x.wanted(), true) {
				hedge.Reset(s.pacer.delay())
			}
		case <-ctx.Done():
			f.takeArrived()
			f.timeout()
			x.readHere()
			f.giveUp()
			return
		}
	}
	if x.wanted() != 0 {
		f.giveUp()
	}
}

// followMoves reads the stripes that have moved to this node, and asks for those that moved on
// during that read. It reports whether it made a call.
func (f *fan) followMoves() bool {
	if f.x.wanted() == 0 {
		return false
	}
	f.x.readHere()
	return f.scatter(f.x.wanted(), false)
}

// fan is one run of askOthers.
type fan struct {
	x       *Searcher
	ctx     context.Context
	replies chan reply
	calls   []call
	deep    shard.StripeSet // stripes that need the whole prompt
	stale   []reply         // answers without a lease, kept as a last resort
	busy    bool            // other questions were under way at the start
	ending  bool            // no further owner is asked
}

// end cancels what still is under way.
func (f *fan) end() {
	err := context.Canceled
	if f.ctx.Err() != nil {
		err = f.ctx.Err()
	}
	for _, c := range f.calls {
		if c.flying {
			c.cancel(err)
			f.x.replies = nil
		}
	}
	clear(f.calls)
	f.x.calls = f.calls
}

// context returns the context of the request with its deadline.
func (x *Searcher) context() (context.Context, context.CancelFunc) {
	ctx := x.ctx
	if ctx == nil {
		ctx = context.Background()
	}
	if x.deadline.IsZero() { // the first call of the request: it spent no time to speak of before
		x.deadline = time.Now().Add(x.s.cfg.Deadline)
	}
	return context.WithDeadline(ctx, x.deadline)
}

// flying returns the stripes of calls under way.
func (f *fan) flying() (stripes shard.StripeSet) {
	for i := range f.calls {
		if f.calls[i].flying {
			stripes |= f.calls[i].stripes
		}
	}
	return stripes
}

// scatter covers stripes with calls, greedily, and reports whether it made any.
func (f *fan) scatter(stripes shard.StripeSet, hedge bool) (launched bool) {
	s := f.x.s
	for stripes != 0 && len(f.calls) < cap(f.replies) && f.ctx.Err() == nil {
		plan := s.plan()
		segment := plan.segment(f.x.question.query.Partition)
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
			if q := &f.x.question; segment.striped && q.kind == kindMatch && c.stripes&f.deep == 0 {
				c.head = s.heads.choose(&q.query, f.busy)
			}
			f.launch(&c)
			stripes, launched = stripes&^c.stripes, true
		}
		f.calls = append(f.calls, c)
	}
	if launched && f.batched() {
		runtime.Gosched()
		s.deps.Flush()
	}
	return launched
}

func (f *fan) batched() bool { return f.busy && f.x.s.deps.AskBatched != nil }

// choose returns the best owner for some of the stripes, with those that it can still be asked for.
func (f *fan) choose(owners []remoteOwner, stripes shard.StripeSet) (best remoteOwner) {
	now := time.Now()
	var bestRank [3]float64
	from := int(f.x.s.turn.Add(1)) // so that equal ones take turns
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
			best, bestRank = o, rank
		}
	}
	return best
}

// launch sends the call that is about to be appended to f.calls.
func (f *fan) launch(c *call) {
	s, p, q := f.x.s, c.peer, f.x.question
	q.index, q.except = c.index, ^c.stripes
	if c.head > 0 {
		q.query.Locals = q.query.Locals[:c.head]
	}
	f.x.request = appendQuestion(f.x.request[:0], &q)
	if c.hedge {
		s.count.hedges.Add(1)
		s.pacer.spend()
	} else {
		s.pacer.earn()
	}
	s.count.calls.Add(1)
	f.x.owners++
	p.flying.Add(1)
	start, replies, number := time.Now(), f.replies, len(f.calls)
	deadline, _ := f.ctx.Deadline()
	c.flying = true
	ask := s.deps.Ask
	if f.batched() {
		ask = s.deps.AskBatched
	}
	c.cancel = ask(p.name, Method, deadline.Sub(start), f.x.request, func(body []byte, err error) {
		defer s.end()
		end := time.Now()
		p.flying.Add(-1)
		took := end.Sub(start)
		switch {
		case err == nil:
			s.pacer.note(took)
			p.note(took, end)
		case errors.Is(err, context.Canceled): // another was faster, or the client is gone
			p.note(took, end)
		default:
			p.note(s.cfg.Deadline, end)
		}
		replies <- reply{call: number, body: body, err: err}
	})
}

// takeArrived takes the replies that a busy node finds together with an expired timer.
func (f *fan) takeArrived() {
	for len(f.replies) > 0 {
		f.take(<-f.replies)
	}
}

// take merges a reply, or records why it cannot be used.
func (f *fan) take(r reply) {
	x, s, c := f.x, f.x.s, &f.calls[r.call]
	c.flying = false
	if r.err != nil {
		s.count.failed(r.err)
		f.fail(c, r.err)
		return
	}
	a := &x.remote
	if err := decodeAnswer(r.body, &x.question, a, &x.seen); err != nil {
		s.count.bad.Add(1)
		f.fail(c, err)
		return
	}
	if a.status != statusOK {
		s.count.notOwner.Add(1)
		f.replan(c, c.stripes, a)
		return
	}
	if !s.cfg.broken.oldView {
		if err := s.catchUp(f.ctx, a.index); err != nil {
			s.count.behind.Add(1)
			x.failures = append(x.failures, failure{c.peer.name, c.stripes, err.Error()})
			return
		}
	}
	if refused := c.stripes & a.except; refused != 0 {
		f.replan(c, refused, a)
	}
	deep := c.head > 0 && reaches(&a.scores, c.head)
	if c.head > 0 && f.busy {
		s.heads.note(x.question.query.Partition, deep)
	}
	switch {
	case deep && f.ctx.Err() != nil:
		f.fail(c, f.ctx.Err())
		return
	case deep:
		f.deep, c.spent = f.deep|c.stripes, 0
		return
	case a.index < x.pin && x.pending&^a.except == 0: // of a call from before the first answer
		f.fail(c, fmt.Errorf("answered at map index %d, below %d", a.index, x.pin))
		c.spent = 0
		return
	case !a.current && !f.ending && s.lease.held(latest):
		f.stale = append(f.stale, r)
		return
	}
	if c.hedge && c.stripes&f.flying() != 0 {
		s.count.hedgesWon.Add(1)
	}
	x.merge(c.peer.name, a)
	x.checkLease(x.pin)
}

// reaches reports whether any slot holds depth blocks, in any tier.
func reaches(s *indexer.Scores, depth uint32) bool {
	return slices.ContainsFunc(s.Rows, func(r indexer.Row) bool { return r.Depth >= depth }) ||
		slices.ContainsFunc(s.Tiers, func(r indexer.TierRow) bool { return r.Depth[indexer.NumTiers-1] >= depth })
}

// replan takes note that an owner has refused stripes. If it knows a later map, this node
// catches up with it, and all owners of that map may be asked for them.
func (f *fan) replan(c *call, refused shard.StripeSet, a *answer) {
	x, s := f.x, f.x.s
	why := "is no owner"
	if a.status == statusNotReady {
		why = "has not resynced the partition yet"
	}
	x.failures = append(x.failures, failure{c.peer.name, refused, fmt.Sprintf("%s (map index %d)", why, a.index)})
	if a.index <= c.index {
		return
	}
	s.count.replans.Add(1)
	if err := s.catchUp(f.ctx, a.index); err != nil {
		x.failures = append(x.failures, failure{s.cfg.Name, refused, err.Error()})
		return
	}
	for i := range f.calls {
		if !f.calls[i].flying {
			f.calls[i].spent &^= refused
		}
	}
}

// timeout notes the calls that did not come back in time.
func (f *fan) timeout() {
	for i := range f.calls {
		if c := &f.calls[i]; c.flying {
			f.x.s.count.failed(f.ctx.Err())
			f.fail(c, f.ctx.Err())
		}
	}
}

// giveUp ends a question for which no other owner is left: with stale answers, or by saying
// what is missing.
func (f *fan) giveUp() {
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
	x.lacks.stripes(x, plan)
	x.lacks.slots(x, plan.view)
}

func (f *fan) fail(c *call, err error) {
	why := err.Error()
	if errors.Is(err, context.DeadlineExceeded) {
		why = fmt.Sprintf("no answer within %v", f.x.s.cfg.Deadline)
	}
	if len(why) > maxWhy { // another node's words
		why = why[:maxWhy] + "..."
	}
	f.x.failures = append(f.x.failures, failure{c.peer.name, c.stripes, why})
}
