package sim

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/reference"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// slack is added to every timeout after which a node must have stopped serving. A session's timeout starts
// at its last message, and messages take time to arrive.
const slack = 400 * time.Millisecond

// sessionOver is the time without messages after which a link session has certainly ended.
const sessionOver = linkTimeout + linkTimeout/10 + slack

// tally counts responses and scores. Run copies the counters to Counts, which documents them.
type tally struct {
	asked, none, partial, late, stale, moving, rows, checked, full, striped atomic.Int64
	host, disk, resumed, cut, handover                                      atomic.Int64
	tops                                                                    topTally
}

const (
	// deferredFor is how long a stream may go on before it requests the replay that it has put off. It does so after two
	// clears in quick succession, and while it fetches a dump.
	deferredFor = 300 * time.Millisecond
	// refillWithin is how long a stream takes to notice that its replay endpoint responds again: an open request times
	// out, the next one waits for the longest delay, and a second one follows it.
	refillWithin = replayTimeout + probeMax + replayTimeout
)

// noteReplayFault records whether a fault can keep an engine's replay from its ingest node now.
func (w *world) noteReplayFault(e *engine) {
	blocks := func(n *node) bool {
		return n.name == e.causes.seen.ingestNode && (n.enginesCut || n.hasSlowCard())
	}
	if e.frozen || slices.ContainsFunc(w.nodes, blocks) {
		e.replayFault = time.Now()
	}
}

// startedComplete reports whether the current incarnation must have begun with all available batches, given that it has
// received e.mark. One that began without its replay ends once the engine responds, and so receives no later mark.
func (e *engine) startedComplete() bool {
	l := &e.incarnations[len(e.incarnations)-1]
	if l.id == e.acked().incarnation {
		return true
	}
	if l.firstMarked.IsZero() {
		l.firstMarked = time.Now()
	}
	mayDefer := len(e.incarnations) > 1 || e.dynamo != nil
	if mayDefer && e.mark.sent.Sub(l.firstMarked) < deferredFor {
		return false
	}
	return e.mark.sent.Sub(e.replayFault) > refillWithin
}

// markHasArrived reports whether every node meets the conditions for acknowledging the state of e.mark (see doc.go).
func (w *world) markHasArrived(v *state.View, e *engine) bool {
	if len(e.incarnations) == 0 {
		return false
	}
	l := e.incarnations[len(e.incarnations)-1]
	// A node may rely on the previous ingest node until its shard map is too old for reads.
	ingestNode, handed := w.ingestNodeOf(v, e)
	handedOver := time.Since(handed) > tServe+slack
	// During a released handover it may read the outgoing node's replicas as soon as it hears that node again (rule H3).
	released := v.Assignment(sourceOf(v, e)).Handover.Released()
	shown := make([]bool, w.cfg.Partitions)
	for _, n := range w.nodes {
		if !n.responds() {
			if n.hasReceivedMark(v, l, e.mark, !released && w.net.silence(ingestNode, n.name) > sessionOver) {
				continue
			}
			return false
		}
		own := n.member.Node().View()
		// A node that is behind in the log marks its responses stale, but may catch up at any moment.
		// It then serves the replicas whose frames it still receives, including those of an incarnation
		// that it does not know yet.
		outdated := w.outdated(own.Index)
		if seen, ok := incarnationIn(own, e.id); (!ok || seen.id != l.id) && !outdated {
			return false
		}
		for p := range w.cfg.Partitions {
			switch {
			case outdated && !n.receives(v, l, p):
			case !n.receives(own, l, p) && !n.receives(v, l, p):
			case n.hasMarker(l, p, e.mark.markers[p]):
				shown[p] = true
			case handedOver && w.net.silence(ingestNode, n.name) > sessionOver:
			case !released && w.net.silence(n.name, ingestNode) > sessionOver && n.unreadable(own, l, p):
			default:
				return false
			}
		}
	}
	for _, ok := range shown {
		if !ok {
			return false
		}
	}
	return true
}

// hasReceivedMark is the acknowledgement condition for a node that is not serving but may start at any
// moment. The node must hold every marker that is sent to it, unless cutOff says that it will not serve its replicas.
func (n *node) hasReceivedMark(v *state.View, l incarnation, m *mark, cutOff bool) bool {
	if cutOff || n.process == nil || n.killed.Load() || n.gone || n.index.Load() == nil {
		return true
	}
	for p, marker := range m.markers {
		if n.receives(v, l, uint32(p)) && !n.hasMarker(l, uint32(p), marker) {
			return false
		}
	}
	return true
}

// outdated reports whether a later map index has been known for longer than a lease.
func (w *world) outdated(index uint64) bool {
	_, known := w.ledger.after(index)
	return known > tServe+slack
}

// hasMarker reports whether the node's own index holds the marker m of partition p.
func (n *node) hasMarker(l incarnation, p uint32, m *prompt) bool {
	q := indexer.Query{Group: indexer.GroupID(l.group), Partition: indexer.PartitionID(p), Anchor: m.anchor, Locals: m.locals}
	return n.index.Load().holdsFirst(q, indexer.Slot(l.slot))
}

// unreadable reports whether the node considers its replica of partition p unreadable.
func (n *node) unreadable(own *state.View, l incarnation, p uint32) bool {
	o := n.member.Owner()
	list := o.Unreadable(nil, o.Mark(), own.Index, indexer.GroupID(l.group), indexer.PartitionID(p), func(yield func(indexer.Slot, uint64) bool) {
		yield(indexer.Slot(l.slot), l.id)
	})
	return len(list) > 0
}

// response is the result of a query.
type response struct {
	indexer.Completeness
	at        string // the queried node
	partition uint32
	before    *catalog.View   // the node's catalog before the query
	view      *state.View     // the node's view after the match
	walks     map[string]walk // by instance
	usedTops  bool
}

// joining reports that the node did not credit an incarnation yet, and so need not mark its absence.
func (a *response) joining(l incarnation) bool {
	return a.before != nil && a.before.Joining(l.group, l.slot) || a.view.Catalog.Joining(l.group, l.slot)
}

// errUnknownGroup: no worker of the group is registered.
var errUnknownGroup = errors.New("no such model")

// ask runs one query for the engines' model on a node.
func (p *process) ask(ctx context.Context, q *prompt) (response, error) {
	return p.askModel(ctx, groupKey, q)
}

func (p *process) askModel(ctx context.Context, model catalog.GroupKey, q *prompt) (a response, err error) {
	a.before = p.member.Node().View().Catalog
	group, ok := a.before.Group(model)
	if !ok {
		return a, errUnknownGroup
	}
	a.partition = p.node.w.layout.Partition(group.ID, q.locals[0])
	x := p.member.Search().NewSearcher()
	defer x.Close()
	x.Begin(ctx)
	query := indexer.Query{Group: indexer.GroupID(group.ID), Partition: indexer.PartitionID(a.partition), Locals: q.locals}
	results := make([]indexer.Sets, 1)
	x.ScoreSets([]indexer.Read{{Query: query, Traits: indexer.Traits{Hybrid: p.node.w.cfg.Hybrid}}}, results)
	scores := reference.Expand(&results[0])
	pin := x.Pin()
	a.usedTops = x.UsedTops()
	walks := map[indexer.Slot]walk{}
	for _, r := range scores.Rows {
		walks[r.Slot] = walk{int(r.Depth), int(r.Depth), int(r.Depth)}
	}
	for _, r := range scores.Tiers {
		walks[r.Slot] = walk{int(r.Depth[indexer.Device]), int(r.Depth[indexer.Host]), int(r.Depth[indexer.Disk])}
	}
	a.at, a.view, a.walks = p.node.name, p.member.Node().View(), map[string]walk{}
	if g, ok := a.view.Catalog.GroupByID(group.ID); ok {
		for slot, got := range walks {
			if h, live := g.Holder(uint32(slot)); live && h.Incarnation <= pin {
				a.walks[h.Worker] = got
			}
		}
	}
	a.Completeness, err = x.Completeness()
	return a, err
}

// query queries a node for prompt i in a new goroutine, after a delay, and checks the response.
func (w *world) query(n *node, i int, after time.Duration) {
	p := n.process
	p.queries.enter()
	ready := w.maintenance.Load() && p.ready()
	situations := w.situations()
	w.asks.Go(func() {
		defer p.queries.Done()
		time.Sleep(after)
		from := make([]since, len(w.engines))
		for k, e := range w.engines {
			from[k] = e.acked()
		}
		w.tally.asked.Add(1)
		began := time.Now()
		a, err := p.ask(context.Background(), w.prompts[i])
		if err != nil || p.killed.Load() {
			w.tally.none.Add(1)
			return
		}
		w.checkMarks(p, a, began, ready)
		if a.usedTops {
			w.allowForTops(a, from, began, situations)
		}
		if w.maintenance.Load() && !a.Partial {
			for k, e := range w.engines {
				from[k].state = max(from[k].state, e.stateAt(began.Add(-staleness)))
			}
		}
		w.checkResponse(a, w.latest.view(), i, from, began)
	})
}

// checkResponse compares the scores for prompt i with each engine's states since from.
// latest is the newest view of any node.
func (w *world) checkResponse(a response, latest *state.View, i int, from []since, began time.Time) {
	t := &w.tally
	if a.Partial {
		t.partial.Add(1)
		if !slices.ContainsFunc(from, func(s since) bool { return s.incarnation == 0 }) {
			t.late.Add(1)
			excused := slices.ContainsFunc(latest.Members, w.quarantinedForStalls) || w.markedByFarHandover(a)
			if w.cfg.Whole && !excused && began.Sub(w.began) > recovers {
				w.fail("%s answered after %v: partial without a fault: %v", a.at, time.Since(began), a.Missing)
			}
		}
	}
	if a.Stale {
		t.stale.Add(1)
		return
	}
	t.checked.Add(1)
	if a.view.Striped(a.partition) {
		t.striped.Add(1)
	}
	anyMoving, anyRow := false, false
	for k, e := range w.engines {
		always, ever, moving := e.bounds(from[k].state, i)
		// An incarnation ends when Raft commits its end, even for a node that has not applied that entry.
		l, ok := incarnationIn(latest, e.id)
		if !ok || l.id != from[k].incarnation || a.Partial && a.excuses(e.id) || a.joining(l) || w.memoryLimit.exceeded.Load() != nil {
			always = tierBits{}
		}
		if !ok || l.id != from[k].incarnation {
			// A new incarnation is built by a replay, which passes through every state of the
			// engine's run again.
			_, ever, _ = e.bounds(e.origin(from[k].state), i)
		}
		got, least, most := a.walks[e.id], always.walk(e.hybrid()), ever.walk(e.hybrid())
		anyMoving = anyMoving || moving
		anyRow = anyRow || got[1] > 0
		for t, tier := range []string{"device", "host", "disk"} {
			if got[t] < least[t] || got[t] > most[t] {
				w.fail("%s answered after %v: prompt %d (partition %d), engine %s: %s score is %d blocks, justified are %d to %d by its states %d to %d (incarnation %d, acknowledged in incarnation %d; partial %t %v, map index %d)",
					a.at, time.Since(began), i, a.partition, e.id, tier, got[t], least[t], most[t], from[k].state, e.last(), l.id, from[k].incarnation, a.Partial, a.Missing, a.view.Index)
			}
		}
		count(&t.full, least[1] > 0)
		count(&t.host, least[1] > most[0])
		count(&t.disk, least[2] > most[1])
		count(&t.resumed, e.hybrid() && least[0] > 0)
		count(&t.cut, e.hybrid() && most[0] < always.walk(false)[0])
	}
	if anyMoving {
		t.moving.Add(1)
		if anyRow {
			t.rows.Add(1)
		}
	}
}

func count(n *atomic.Int64, seen bool) {
	if seen {
		n.Add(1)
	}
}

// processes lists all processes that were ever started. It is safe for concurrent use.
type processes struct {
	mu struct {
		sync.Mutex
		all []*process
	}
}

func (s *processes) add(p *process) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.all = append(s.mu.all, p)
}

// view returns the latest view that any process has ever applied.
func (s *processes) view() (latest *state.View) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, p := range s.mu.all {
		if p.serves.Load() {
			if v := p.member.Node().View(); latest == nil || v.Index > latest.Index {
				latest = v
			}
		}
	}
	return latest
}

func (l incarnation) String() string { return fmt.Sprintf("slot %d of incarnation %d", l.slot, l.id) }
