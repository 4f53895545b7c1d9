package sim

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/cluster/ingest"
	"github.com/kvcluster/kvcluster/cluster/search"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// slack is added to every time after which a node must have stopped answering: the clock
// of a session begins with its last message, and messages take a while.
const slack = 400 * time.Millisecond

// sessionOver is after how long without a message a session carries nothing any more.
const sessionOver = linkTimeout + linkTimeout/10 + slack

// tally counts answers.
type tally struct {
	asked, none, partial, late, stale, moving, rows, judged, full, striped atomic.Int64
	host, disk, resumed, cut, handover                                     atomic.Int64
}

// sound reports whether the reader of e says that it began with all that can be had of the
// present life. One whose replay failed says that the content of older batches is unknown
// (RankStatus.Short), and begins another life when the engine answers. What a reader says
// trails what it does, so it must have named a batch of that life; it cannot begin late
// after that.
func (w *world) sound(e *engine) bool {
	l := &e.lives[len(e.lives)-1]
	for _, n := range w.nodes {
		if l.sound {
			break
		}
		if n.answers() {
			r, _, err := n.member.Node().Ingest().RankStatus(e.id, 0)
			l.sound = err == nil && r.Life == l.id && r.State == ingest.Active && r.HasAcknowledged && !r.Short
		}
	}
	return l.sound
}

// everywhere reports whether the state of e's mark is acknowledged.
func (w *world) everywhere(v *state.View, e *engine) bool {
	if len(e.lives) == 0 {
		return false
	}
	if !w.sound(e) {
		return false
	}
	l := e.lives[len(e.lives)-1]
	// A node may count on an earlier reader until its map is too old for reads.
	reader, handed := w.readerOf(v, e)
	handedOver := time.Since(handed) > tServe+slack
	shown := make([]bool, w.cfg.Partitions)
	for _, n := range w.nodes {
		if !n.answers() {
			if n.isFed(v, l, e.mark, reader) {
				continue
			}
			return false
		}
		own := n.member.Node().View()
		// A node that is behind in the log says that it is stale, but may be up to date in a
		// moment, and then answers from the copies that it is still sent frames for, also of a
		// life of which it has not heard yet.
		outdated := w.outdated(own.Index)
		if seen, ok := lifeIn(own, e.id); (!ok || seen.id != l.id) && !outdated {
			return false
		}
		for p := range w.cfg.Partitions {
			switch {
			case outdated && !n.receives(v, l, p):
			case !n.receives(own, l, p) && !n.receives(v, l, p):
			case n.shows(l, p, e.mark.markers[p]):
				shown[p] = true
			case handedOver && w.net.silence(reader, n.name) > sessionOver:
			case w.net.silence(n.name, reader) > sessionOver && n.unreadable(own, l, p):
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

// isFed reports whether a node that does not answer yet, but may at any moment, has all that
// it is sent in that life up to a mark, or has not heard from the reader for so long that it
// will not answer from its copies.
func (n *node) isFed(v *state.View, l life, m *mark, reader string) bool {
	if n.process == nil || n.killed.Load() || n.gone || n.index.Load() == nil {
		return true
	}
	for p, marker := range m.markers {
		if n.receives(v, l, uint32(p)) && !n.shows(l, uint32(p), marker) && n.w.net.silence(reader, n.name) <= sessionOver {
			return false
		}
	}
	return true
}

// outdated reports whether a later map index has been known for longer than a node may
// answer without it.
func (w *world) outdated(index uint64) bool {
	_, known := w.ledger.after(index)
	return known > tServe+slack
}

// shows reports whether a node's own trees have a marker of a partition.
func (n *node) shows(l life, p uint32, m *prompt) bool {
	var out indexer.Scores
	n.index.Load().match(indexer.Query{Group: indexer.GroupID(l.group), Partition: indexer.PartitionID(p), Anchor: m.anchor, Locals: m.locals}, &out)
	for _, r := range out.Rows {
		if r.Slot == indexer.Slot(l.slot) {
			return true
		}
	}
	return false
}

// unreadable reports whether a node says so of its copy.
func (n *node) unreadable(own *state.View, l life, p uint32) bool {
	o := n.member.Owner()
	list := o.Unreadable(nil, o.Mark(), own.Index, indexer.GroupID(l.group), indexer.PartitionID(p), func(yield func(indexer.Slot, uint64) bool) {
		yield(indexer.Slot(l.slot), l.id)
	})
	return len(list) > 0
}

// answer is what a client got.
type answer struct {
	search.Completeness
	at        string
	partition uint32
	before    *catalog.View // the node's, before the query
	view      *state.View
	walks     map[string]walk // by instance
}

// joining reports that the node did not credit an incarnation yet, and so need not mark its absence.
func (a *answer) joining(l life) bool {
	return a.before != nil && a.before.Joining(l.group, l.slot) || a.view.Catalog.Joining(l.group, l.slot)
}

// errUnknownGroup: no worker of the group is registered.
var errUnknownGroup = errors.New("no such model")

// ask puts one question to a node.
func (p *process) ask(ctx context.Context, q *prompt) (a answer, err error) {
	a.before = p.member.Node().View().Catalog
	group, ok := a.before.Group(groupKey)
	if !ok {
		return a, errUnknownGroup
	}
	a.partition = p.node.w.layout.Partition(group.ID, q.locals[0], 0)
	x := p.member.Search().NewSearcher()
	defer x.Close()
	x.Begin(ctx)
	var scores indexer.Scores
	query := indexer.Query{Group: indexer.GroupID(group.ID), Partition: indexer.PartitionID(a.partition), Locals: q.locals}
	x.Match(query, &scores)
	pin := x.Pin()
	walks := map[indexer.Slot]walk{}
	for _, r := range scores.Rows {
		walks[r.Slot] = walk{int(r.Depth), int(r.Depth), int(r.Depth)}
	}
	for _, r := range scores.Tiers {
		walks[r.Slot] = walk{int(r.Depth[indexer.Device]), int(r.Depth[indexer.Host]), int(r.Depth[indexer.Disk])}
	}
	if p.node.w.cfg.Hybrid {
		matchHybrid(x, query, walks)
	}
	a.at, a.view, a.walks = p.node.name, p.member.Node().View(), map[string]walk{}
	if g, ok := a.view.Catalog.GroupByID(group.ID); ok {
		for slot, got := range walks {
			if h, live := g.Holder(uint32(slot)); live && h.Life <= pin {
				a.walks[h.Instance] = got
			}
		}
	}
	a.Completeness, err = x.Completeness()
	return a, err
}

// query asks a node in its own time and judges the answer.
func (w *world) query(n *node, i int, after time.Duration) {
	p := n.process
	p.queries.enter()
	ready := w.maintenance.Load() && p.ready()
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
		w.judgeMarks(p, a, began, ready)
		if w.maintenance.Load() && !a.Partial {
			for k, e := range w.engines {
				from[k].state = max(from[k].state, e.stateAt(began.Add(-staleness)))
			}
		}
		w.judge(a, w.latest.view(), i, from, began)
	})
}

// judge compares an answer with what engines held since they were at from.
// latest is the latest view of all.
func (w *world) judge(a answer, latest *state.View, i int, from []since, began time.Time) {
	t := &w.tally
	if a.Partial {
		t.partial.Add(1)
		if !slices.ContainsFunc(from, func(s since) bool { return s.life == 0 }) {
			t.late.Add(1)
			if w.cfg.Whole && began.Sub(w.began) > recovers {
				w.fail("%s answered after %v: partial without a fault: %v", a.at, time.Since(began), a.Missing)
			}
		}
	}
	if a.Stale {
		t.stale.Add(1)
		return
	}
	t.judged.Add(1)
	if a.view.Striped(a.partition) {
		t.striped.Add(1)
	}
	anyMoving, anyRow := false, false
	for k, e := range w.engines {
		always, ever, moving := e.bounds(from[k].state, i)
		// A life ends for everybody with its entry in the log, also for who is behind.
		l, ok := lifeIn(latest, e.id)
		if !ok || l.id != from[k].life || a.Partial && a.excuses(e.id) || a.joining(l) || w.room.asked.Load() > 0 {
			always = tierBits{}
		}
		if !ok || l.id != from[k].life {
			// A life that begins in the middle is filled by a replay, and goes once more through
			// all that the engine has held.
			_, ever, _ = e.bounds(e.origin(from[k].state), i)
		}
		got, least, most := a.walks[e.id], always.walk(e.hybrid()), ever.walk(e.hybrid())
		anyMoving = anyMoving || moving
		anyRow = anyRow || got[1] > 0
		for t, tier := range []string{"device", "host", "disk"} {
			if got[t] < least[t] || got[t] > most[t] {
				w.fail("%s answered after %v: prompt %d (partition %d), engine %s: %s score is %d blocks, justified are %d to %d by its states %d to %d (life %d, acknowledged in life %d; partial %t %v, map index %d)",
					a.at, time.Since(began), i, a.partition, e.id, tier, got[t], least[t], most[t], from[k].state, e.last(), l.id, from[k].life, a.Partial, a.Missing, a.view.Index)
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

// processes are those that were started, for everybody who looks.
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

func (l life) String() string { return fmt.Sprintf("slot %d of life %d", l.slot, l.id) }
