package send

import (
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// failOver makes c an owner of all partitions, registers a stream on c and reassigns it to a.
func (p *fixture) failOver() (l wire.SlotIncarnation, epoch uint64) {
	for q := range uint32(2) {
		p.do(state.Command{Begin: &state.Begin{Moves: []state.Move{{Partition: q, To: "c"}}}})
	}
	p.do(state.Command{Register: &state.Registration{Node: "c", Registration: catalog.Registration{
		Worker: "i0", Group: catalog.GroupKey{Model: "m"}, BlockSize: 16, Endpoint: "tcp://e:1"}}})
	src := p.state.View().Catalog.Sources()[0]
	p.do(state.Command{Assign: &state.Assign{Source: src.ID, Node: "a"}})
	epoch = p.state.View().Assignments[src.ID].AssignmentEpoch
	l = wire.SlotIncarnation{Group: 1, Slot: 0, Incarnation: src.Ranks[0].Incarnation}
	return l, epoch
}

// Adopt keeps the replicas that match the adopted state. It closes all others before anything is acknowledged
// without them.
func TestAdopt(t *testing.T) {
	p := newFixture(t, nil)
	l, epoch := p.failOver()
	b, c := sessionTo("b", 1), sessionTo("c", 2)
	p.fan.OnPeer(b, true)
	equal := []wire.AppliedPosition{{Partition: 0, AssignmentEpoch: l.Incarnation, Sequence: 7}, {Partition: 1, AssignmentEpoch: l.Incarnation, Sequence: 9}}
	have := map[string][]wire.AppliedPosition{"b": equal[:1], "c": equal}
	for name, err := range map[string]error{
		"nobody can be reached who has partition 1": p.fan.Adopt(l, epoch, have, []uint64{7, 9}),
		"another epoch": p.fan.Adopt(l, epoch+1, have, []uint64{7, 9}),
		"other lengths": p.fan.Adopt(l, epoch, have, []uint64{7}),
	} {
		if !errors.Is(err, ErrAdopt) {
			t.Errorf("%s: %v", name, err)
		}
	}
	p.fan.OnPeer(c, true)
	must(t, p.fan.Adopt(l, epoch, have, []uint64{7, 9}))
	if got := p.kinds(c); !slices.Equal(got, []string{"carry"}) {
		t.Errorf("c, which has all, got %v", got)
	}
	p.mu.Lock()
	sent := p.mu.sent[b]
	p.mu.Unlock()
	last := sent[len(sent)-1]
	if h := last.Frame.Header(); last.Kind != wire.KindResync || !last.First || last.Last || h.Partition != 1 || h.AssignmentEpoch != epoch {
		t.Errorf("b, whose replica of partition 1 is another, got %v at last: %+v", p.kinds(b), last)
	}
	w := p.fan.NewWriter()
	f := frame(l, 1, 10)
	f[4] = epoch
	must(t, w.Write(f))
	if got := p.kinds(c); !slices.Equal(got, []string{"carry", "frame"}) {
		t.Errorf("c got %v", got)
	}
	reached := w.(*writer).Reach(l.Group, l.Slot)
	reach := func(when string, want bool) {
		t.Helper()
		if got := reached(); got != want {
			t.Errorf("%s: at all who have the slot: %v, want %v", when, got, want)
		}
	}
	reach("written", false)
	p.fan.OnAck(c, 2)
	reach("c has it", false)
	applied(t, w, 0) // b may still serve its old replica
	p.fan.OnLapse(b, true)
	reach("b cannot answer", true)
	p.fan.OnLapse(b, false)
	reach("b can answer", false)
	p.fan.OnAck(b, uint64(len(sent)))
	applied(t, w, 1)
	if err := p.fan.Adopt(l, epoch, have, []uint64{7, 9}); !errors.Is(err, ErrAdopt) {
		t.Errorf("twice: %v", err)
	}
	w.Close()
}

// An owner that was not fenced may serve the previous ingest node's data. Acknowledgements wait until it
// confirms the closing of its replicas. If it is unreachable or its session lapses, they wait for its lease.
// Reach waits for it in neither case.
func TestAdoptWithoutAnOwner(t *testing.T) {
	for _, b := range []string{"fenced off", "cut off", "told", "lapsed", "lapsed and lost"} {
		synctest.Test(t, func(t *testing.T) {
			p := newFixture(t, nil)
			c := sessionTo("c", 2)
			l, epoch := p.failOver()
			have := map[string][]wire.AppliedPosition{"a": nil, "c": {{Partition: 0, AssignmentEpoch: l.Incarnation, Sequence: 7}, {Partition: 1, AssignmentEpoch: l.Incarnation, Sequence: 9}}}
			switch b {
			case "fenced off":
				have["b"] = nil
			case "told", "lapsed", "lapsed and lost":
				p.fan.OnPeer(sessionTo("b", 1), true)
			}
			p.fan.OnPeer(c, true)
			must(t, p.fan.Adopt(l, epoch, have, []uint64{7, 9}))
			w := p.fan.NewWriter()
			f := frame(l, 1, 10)
			f[4] = epoch
			must(t, w.Write(f))
			reached := w.(*writer).Reach(l.Group, l.Slot)
			if reached() {
				t.Error("a frame is at all who have the slot before they said so")
			}
			p.fan.OnAck(c, 2)
			if !reached() {
				t.Error("a frame is not at all who have the slot")
			}
			switch b {
			case "lapsed and lost":
				p.fan.OnPeer(sessionTo("b", 1), false)
				fallthrough
			case "lapsed":
				p.fan.OnLapse(sessionTo("b", 1), true)
				fallthrough
			case "cut off":
				applied(t, w, 0)
				time.Sleep(p.fan.cfg.Linger)
			case "told":
				applied(t, w, 0)
				p.fan.OnAck(sessionTo("b", 1), 1<<20)
			}
			applied(t, w, 1)
			w.Close()
		})
	}
}

// A layout change is incomplete while a slot awaits adoption, because the slot's content may exist only on the
// owners that the change replaces.
func TestChangeWaitsForFailover(t *testing.T) {
	p := newFixture(t, nil)
	l, epoch := p.failOver()
	p.do(state.Command{Introduce: &state.Member{Name: "d", ServerID: "d", Boot: 4}})
	p.do(state.Command{Begin: &state.Begin{Moves: []state.Move{{Partition: 0, To: "d", Drop: "c"}}}})
	p.fan.OnPeer(sessionTo("d", 4), true)
	done := func(want bool) {
		t.Helper()
		tab := p.fan.table.Load()
		if got := p.fan.openAt(tab, &tab.view.Jobs[0]); got != want {
			t.Errorf("the change is done: %v, want %v", got, want)
		}
	}
	done(false)
	all := []wire.AppliedPosition{{Partition: 0, AssignmentEpoch: l.Incarnation, Sequence: 7}, {Partition: 1, AssignmentEpoch: l.Incarnation, Sequence: 9}}
	must(t, p.fan.Adopt(l, epoch, map[string][]wire.AppliedPosition{"d": all}, []uint64{7, 9}))
	done(true)
}

// An adopted slot gets its missing replicas while it is still catching up.
func TestResyncDoesNotWaitForCatchUp(t *testing.T) {
	p := newFixture(t, nil)
	l, epoch := p.failOver()
	b, c := sessionTo("b", 1), sessionTo("c", 2)
	p.fan.OnPeer(b, true)
	p.fan.OnPeer(c, true)
	must(t, p.fan.Adopt(l, epoch, map[string][]wire.AppliedPosition{
		"c": {{Partition: 0, AssignmentEpoch: l.Incarnation, Sequence: 7}, {Partition: 1, AssignmentEpoch: l.Incarnation, Sequence: 9}},
	}, []uint64{7, 9}))
	needs, idle := p.fan.scan(p.fan.table.Load(), time.Now(), nil)
	var targets []string
	for _, n := range needs {
		targets = append(targets, n.to.name)
	}
	if slices.Sort(targets); idle || !slices.Equal(targets, []string{"a", "b"}) {
		t.Errorf("resyncs go to %v; idle: %t", targets, idle)
	}
}

// Resyncs to the failed node would compete with the failover until its session lapses.
func TestFailoverSendsNothingToTheDead(t *testing.T) {
	p := newFixture(t, func(c *Config) { c.Alive = func(node string) bool { return node != "b" } })
	l, epoch := p.failOver()
	b := sessionTo("b", 1)
	p.fan.OnPeer(b, true)
	p.fan.OnPeer(sessionTo("c", 2), true)
	must(t, p.fan.Adopt(l, epoch, map[string][]wire.AppliedPosition{
		"c": {{Partition: 0, AssignmentEpoch: l.Incarnation, Sequence: 7}, {Partition: 1, AssignmentEpoch: l.Incarnation, Sequence: 9}},
	}, []uint64{7, 9}))
	p.do(state.Command{CaughtUp: &state.CaughtUp{Worker: "i0", Incarnation: l.Incarnation}})
	if got := p.kinds(b); len(got) != 0 {
		t.Errorf("b got %v", got)
	}
	if !p.fan.holding() {
		t.Error("acknowledgements do not wait for b's lease")
	}
	for after, want := range map[time.Duration]bool{0: false, deadPeerWait: true} {
		needs, _ := p.fan.scan(p.fan.table.Load(), time.Now().Add(after), nil)
		if got := slices.ContainsFunc(needs, func(n resyncNeed) bool { return n.to.name == "b" }); got != want {
			t.Errorf("resync to b after %v: %v, want %v", after, got, want)
		}
		if deferred := p.fan.waits.causes[waitDeferred].count; (deferred == 0) != want {
			t.Errorf("after %v, the meter knows of %d deferred resyncs", after, deferred)
		}
	}
}

// A slot that starts over after a failover opens replicas only on nodes that appear alive. A dead node's
// session would keep responses partial until it lapses. A node whose replicas open later receives the cursor,
// even if they are empty.
func TestStartsOverWithoutTheDead(t *testing.T) {
	dead := map[string]bool{"b": true}
	p := newFixture(t, func(c *Config) { c.Alive = func(node string) bool { return !dead[node] } })
	l, _ := p.failOver()
	b, c := sessionTo("b", 1), sessionTo("c", 2)
	p.fan.OnPeer(b, true)
	p.fan.OnPeer(c, true)
	p.do(state.Command{NewIncarnation: &state.NewIncarnation{Worker: "i0", Incarnation: l.Incarnation}})
	wk, _ := p.state.View().Catalog.Worker("i0")
	r := wk.Ranks[0]
	l = wire.SlotIncarnation{Group: 1, Slot: indexer.Slot(r.Slot), Incarnation: r.Incarnation}
	epoch := p.state.View().Assignments[p.state.View().Catalog.Sources()[0].ID].AssignmentEpoch
	if got := p.kinds(b); len(got) != 0 {
		t.Errorf("b, which is dead, got %v", got)
	}
	if got := p.kinds(c); !slices.Contains(got, "open") {
		t.Errorf("c got %v", got)
	}
	p.fan.AppendCursor(wire.Cursor{SlotIncarnation: l, AssignmentEpoch: epoch, Sequence: 7})
	dead["b"] = false
	p.fan.scan(p.fan.table.Load(), time.Now(), nil)
	if got := p.kinds(b); !slices.Equal(got, []string{"open", "cursor"}) {
		t.Errorf("b, which is alive again, got %v", got)
	}
}

// A slot reports Current only after Reach, which can begin after the slot has caught up. A replica opened at the
// failed node in between would keep the rank marked until that node's session lapses. The same holds for a worker
// that registers soon after the failure.
func TestNewSlotDoesNotWaitForTheDead(t *testing.T) {
	for name, begin := range map[string]func(*fixture) wire.SlotIncarnation{
		"registered": func(p *fixture) wire.SlotIncarnation { return p.register("i1") },
		"started over": func(p *fixture) wire.SlotIncarnation {
			l, _ := p.failOver()
			p.do(state.Command{NewIncarnation: &state.NewIncarnation{Worker: "i0", Incarnation: l.Incarnation}})
			wk, _ := p.state.View().Catalog.Worker("i0")
			r := wk.Ranks[0]
			p.do(state.Command{CaughtUp: &state.CaughtUp{Worker: "i0", Incarnation: r.Incarnation}})
			return wire.SlotIncarnation{Group: 1, Slot: indexer.Slot(r.Slot), Incarnation: r.Incarnation}
		},
	} {
		t.Run(name, func(t *testing.T) {
			p := newFixture(t, func(c *Config) { c.Alive = func(node string) bool { return node != "b" } })
			b := sessionTo("b", 1)
			p.fan.OnPeer(b, true)
			l := begin(p)
			if _, idle := p.fan.scan(p.fan.table.Load(), time.Now(), nil); idle {
				t.Error("the scan is idle although b lacks its replicas")
			}
			w := p.fan.NewWriter().(*writer)
			defer w.Close()
			if !w.Reach(l.Group, l.Slot)() {
				t.Errorf("the slot waits for b, which is dead and got %v", p.kinds(b))
			}
			// A session that outlasts the deferral shows that gossip is wrong about b.
			p.fan.scan(p.fan.table.Load(), time.Now().Add(deadPeerWait), nil)
			if got := p.kinds(b); !slices.Equal(got, []string{"open"}) {
				t.Errorf("after the deferral, b got %v", got)
			}
		})
	}
}
