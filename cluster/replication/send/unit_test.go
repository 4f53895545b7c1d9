package send

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/reference"
	"github.com/kvcluster/kvcluster/shard/catalog"
	"github.com/kvcluster/kvcluster/transport/link"
)

// A frame is acknowledged once every session has either acknowledged it or lapsed.
func TestApplied(t *testing.T) {
	p := newFixture(t, nil)
	s1 := sessionTo("b", 1)
	p.fan.OnPeer(s1, true)
	l := p.register("i0")
	w := p.fan.NewWriter()
	defer w.Close()
	write := func(seq uint64) { t.Helper(); must(t, w.Write(frame(l, 0, seq))) }
	write(1)
	if got := p.kinds(s1); !slices.Equal(got, []string{"open", "frame"}) {
		t.Errorf("sent %v", got)
	}
	applied(t, w, 0)
	p.fan.OnAck(s1, 1) // acknowledges only the Open message
	applied(t, w, 0)
	p.fan.OnAck(s1, 2)
	applied(t, w, 1)
	write(2)
	write(3)
	applied(t, w, 1)
	p.fan.OnLapse(s1, true)
	applied(t, w, 3)
	write(4)
	applied(t, w, 4)
	write(5)
	p.fan.OnLapse(s1, false) // b is about to serve reads again
	applied(t, w, 4)
	p.fan.OnAck(s1, 6)
	applied(t, w, 5)
	// The session ends, but its receiver may not know that yet.
	write(6)
	p.fan.OnPeer(s1, false)
	applied(t, w, 5)
	write(7)
	s2 := sessionTo("b", 2)
	p.fan.OnPeer(s2, true)
	write(8)
	if got := p.kinds(s2); len(got) != 0 {
		t.Errorf("a session in which nothing is open got %v", got)
	}
	applied(t, w, 5)
	p.fan.OnLapse(s1, true)
	applied(t, w, 8)
	if n := len(*p.fan.peers.counted.Load()); n != 1 {
		t.Errorf("%d sessions are counted", n)
	}
	// After a failed send, the session's acknowledgements no longer count, including those in flight.
	p.mu.err["b"] = link.ErrDown
	p.fan.table.Load().slots.get(1, 0).mu.Lock()
	p.fan.table.Load().slots.get(1, 0).replicasAt(p.fan.peers.get("b")).open.add(0)
	p.fan.table.Load().slots.get(1, 0).mu.Unlock()
	write(9)
	p.fan.OnAck(s2, 100)
	applied(t, w, 8)
	p.fan.OnPeer(s2, false)
	applied(t, w, 8)
	p.fan.OnLapse(s2, true)
	applied(t, w, 9)
}

// A session that lapsed before it ended is neither waited for nor retained.
func TestLapsedThenLost(t *testing.T) {
	p := newFixture(t, nil)
	s := sessionTo("b", 1)
	p.fan.OnPeer(s, true)
	l := p.register("i0")
	w := p.fan.NewWriter()
	defer w.Close()
	p.fan.OnLapse(s, true)
	must(t, w.Write(frame(l, 0, 1)))
	p.fan.OnPeer(s, false)
	must(t, w.Write(frame(l, 0, 2)))
	applied(t, w, 2)
	if n := len(*p.fan.peers.counted.Load()); n != 0 {
		t.Errorf("%d sessions are counted", n)
	}
}

// The number of checkpoints stays bounded even if Applied is never called.
func TestCheckpointsAreBounded(t *testing.T) {
	p := newFixture(t, nil)
	s := sessionTo("b", 1)
	p.fan.OnPeer(s, true)
	l := p.register("i0")
	w := p.fan.NewWriter().(*writer)
	defer w.Close()
	const frames = checkpointEvery * (maxCheckpoints + 10)
	for i := range uint64(frames) {
		must(t, w.Write(frame(l, 0, i)))
	}
	if n := len(w.acks.list); n != maxCheckpoints {
		t.Errorf("%d checkpoints", n)
	}
	applied(t, w, 0)
	p.fan.OnAck(s, 1+checkpointEvery*3+5)
	applied(t, w, checkpointEvery*3)
	p.fan.OnAck(s, 1+frames)
	applied(t, w, frames)
}

// Frames of slots that this node does not write are dropped.
func TestStrayedFrames(t *testing.T) {
	p := newFixture(t, nil)
	s := sessionTo("b", 1)
	p.fan.OnPeer(s, true)
	l := p.register("i0")
	w := p.fan.NewWriter()
	defer w.Close()
	other := l
	other.Incarnation++
	must(t, w.Write(frame(other, 0, 1)))
	other = l
	other.Slot += 7
	must(t, w.Write(frame(other, 0, 1)))
	source := p.state.View().Catalog.Sources()[0].ID
	p.do(state.Command{Assign: &state.Assign{Source: source, Node: "b"}})
	must(t, w.Write(frame(l, 0, 2)))
	if st := p.fan.Stats(); st.Strayed != 3 || st.Slots != 0 {
		t.Errorf("%+v", st)
	}
	p.fan.OnAck(s, 1)
	applied(t, w, 3)
	if got := p.kinds(s); !slices.Equal(got, []string{"open"}) {
		t.Errorf("sent %v", got)
	}
	for _, bad := range []indexer.Frame{nil, {1, 2, 3}, append(frame(l, 0, 1), 5), frame(l, 2, 1)} {
		if err := w.Write(bad); !errors.Is(err, indexer.ErrFrame) {
			t.Errorf("a frame of %d words: %v", len(bad), err)
		}
	}
}

// Nothing is sent for an incarnation that another node may have written. A retired incarnation still gets its
// last frames.
func TestIncarnations(t *testing.T) {
	p := newFixture(t, nil)
	s := sessionTo("b", 1)
	p.fan.OnPeer(s, true)
	p.do(state.Command{Register: &state.Registration{Node: "b", Registration: catalog.Registration{
		Worker: "i0", Group: catalog.GroupKey{Model: "m"}, BlockSize: 16, Endpoint: "tcp://e:1"}}})
	source := p.state.View().Catalog.Sources()[0].ID
	p.do(state.Command{Assign: &state.Assign{Source: source, Node: "a"}})
	if got := p.kinds(s); len(got) != 0 {
		t.Errorf("an incarnation of another ingest node: sent %v", got)
	}
	old := p.state.View().Catalog.Sources()[0].Ranks[0]
	p.do(state.Command{NewIncarnation: &state.NewIncarnation{Worker: "i0", Incarnation: old.Incarnation}})
	if got := p.kinds(s); !slices.Equal(got, []string{"open"}) {
		t.Errorf("a new incarnation: sent %v", got)
	}
	l := wire.SlotIncarnation{Group: 1, Slot: indexer.Slot(p.state.View().Catalog.Sources()[0].Ranks[0].Slot), Incarnation: p.state.View().Catalog.Sources()[0].Ranks[0].Incarnation}
	epoch := p.state.View().Assignments[source].AssignmentEpoch
	send := func(seq uint64) {
		w := p.fan.NewWriter()
		defer w.Close()
		f := frame(l, 1, seq)
		f[4] = epoch
		must(t, w.Write(f))
	}
	send(1)
	p.do(state.Command{NewIncarnation: &state.NewIncarnation{Worker: "i0", Incarnation: l.Incarnation}})
	send(2)
	if got := p.kinds(s); !slices.Equal(got, []string{"open", "frame", "open", "frame"}) {
		t.Errorf("a retired incarnation: sent %v", got)
	}
	for _, name := range []string{"a", "b", "c"} {
		p.do(state.Command{Purged: &state.Purged{Member: name, Slot: catalog.Retired{Group: 1, Slot: uint32(l.Slot), Incarnation: l.Incarnation}}})
	}
	send(3)
	if st := p.fan.Stats(); st.Strayed != 1 {
		t.Errorf("a purged incarnation: %+v", st)
	}
	if last := p.mu.local[len(p.mu.local)-1]; last != fmt.Sprintf("close %d [0 1]", l.Slot) {
		t.Errorf("at the end of the incarnation: %v", p.mu.local)
	}
}

// A cursor is sent after the frames, to every node with open replicas.
func TestCursor(t *testing.T) {
	p := newFixture(t, nil)
	s := sessionTo("b", 1)
	p.fan.OnPeer(s, true)
	p.fan.OnPeer(sessionTo("c", 2), true)
	l := p.register("i0")
	w := p.fan.NewWriter()
	defer w.Close()
	must(t, w.Write(frame(l, 0, 5)))
	p.fan.AppendCursor(wire.Cursor{SlotIncarnation: l, AssignmentEpoch: l.Incarnation, Sequence: 5, Digest: 9})
	p.fan.AppendCursor(wire.Cursor{SlotIncarnation: l, AssignmentEpoch: l.Incarnation - 1, Sequence: 6})
	if got := p.kinds(s); !slices.Equal(got, []string{"open", "frame", "cursor"}) || len(p.kinds(sessionTo("c", 2))) != 0 {
		t.Errorf("sent %v", got)
	}
	if !slices.Contains(p.mu.local, "cursor 5") || slices.Contains(p.mu.local, "cursor 6") {
		t.Errorf("here: %v", p.mu.local)
	}
}

// Writing a frame does not allocate its payload.
func TestWriteAllocates(t *testing.T) {
	p := newFixture(t, nil)
	p.fan.OnPeer(sessionTo("b", 1), true)
	l := p.register("i0")
	w := p.fan.NewWriter()
	f := frame(l, 0, 1)
	must(t, w.Write(f))
	p.fan.table.Load().slots.get(1, 0).close(p.fan.peers.self(), allOf(2)) // the reference index allocates
	p.mu.discard = true
	n := testing.AllocsPerRun(20_000, func() {
		if err := w.Write(f); err != nil {
			t.Fatal(err)
		}
	})
	if n >= 1 {
		t.Errorf("%v allocations for each frame", n)
	}
}

func allOf(n int) set {
	s := newSet(n)
	for p := range n {
		s.add(p)
	}
	return s
}

func BenchmarkWrite(b *testing.B) {
	for _, peers := range []int{0, 1, 2} {
		b.Run(fmt.Sprintf("%d peers", peers), func(b *testing.B) {
			p := newFixture(b, nil)
			for i, name := range []string{"b", "c"}[:peers] {
				p.fan.OnPeer(sessionTo(name, uint64(i+1)), true)
			}
			if peers == 2 {
				p.do(state.Command{Begin: &state.Begin{Moves: []state.Move{{Partition: 0, To: "c"}}}})
			}
			l := p.register("i0")
			w := p.fan.NewWriter()
			f := frame(l, 0, 1)
			must(b, w.Write(f))
			p.fan.table.Load().slots.get(1, 0).close(p.fan.peers.self(), allOf(2))
			p.mu.discard = true
			b.ReportAllocs()
			for b.Loop() {
				_ = w.Write(f)
			}
		})
	}
}

func TestDocumentedMemoryBounds(t *testing.T) {
	if c := (Config{}).withDefaults(); c.HoldBytes != 32<<20 || c.HoldTotal != 256<<20 || c.ResyncWindow != 2<<20 {
		t.Errorf("HoldBytes %d, HoldTotal %d, FillWindow %d", c.HoldBytes, c.HoldTotal, c.ResyncWindow)
	}
}

func TestConfig(t *testing.T) {
	good := func() Config {
		p := &fixture{}
		return Config{
			Name: "a", Index: reference.New(reference.Config{}), Owner: p, Links: p,
			Alive:  func(string) bool { return true },
			Report: func(context.Context, state.Report) error { return nil }, Renew: func(indexer.GroupID, indexer.Slot, uint64) {},
		}
	}
	must(t, good().Validate())
	for name, edit := range map[string]func(*Config){
		"name": func(c *Config) { c.Name = "" }, "index": func(c *Config) { c.Index = nil }, "owner": func(c *Config) { c.Owner = nil },
		"links": func(c *Config) { c.Links = nil }, "report": func(c *Config) { c.Report = nil }, "renew": func(c *Config) { c.Renew = nil },
		"hold": func(c *Config) { c.HoldBytes = -1 }, "linger": func(c *Config) { c.Linger = -1 },
		"retry": func(c *Config) { c.RetryMin = time.Hour }, "frame": func(c *Config) { c.ResyncFrame = 8 },
	} {
		c := good()
		edit(&c)
		if _, err := New(c); !errors.Is(err, ErrConfig) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestServeResyncRequest(t *testing.T) {
	p := newFixture(t, nil)
	if _, err := p.fan.ServeResyncRequest(t.Context(), "b", []byte("x")); !errors.Is(err, wire.ErrMessage) {
		t.Error(err)
	}
	s := sessionTo("b", 1)
	p.fan.OnPeer(s, true)
	l := p.register("i0")
	h := indexer.Header{Group: l.Group, Partition: 1, Slot: l.Slot, Incarnation: l.Incarnation, AssignmentEpoch: l.Incarnation}
	must(t, second(p.fan.ServeResyncRequest(t.Context(), "b", wire.AppendResyncRequest(nil, h))))
	h.AssignmentEpoch++
	must(t, second(p.fan.ServeResyncRequest(t.Context(), "b", wire.AppendResyncRequest(nil, h))))
	p.fan.handleResyncRequests(p.fan.table.Load())
	if got := p.kinds(s); !slices.Equal(got, []string{"open", "close"}) {
		t.Errorf("sent %v", got)
	}
}

func second[T any](_ T, err error) error { return err }

// If a peer does not acknowledge, Flush returns when its context ends and Close after CloseTimeout.
func TestFlushGivesUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newFixture(t, nil)
		p.fan.OnPeer(sessionTo("b", 1), true)
		l := p.register("i0")
		w := p.fan.NewWriter()
		must(t, w.Write(frame(l, 0, 1)))
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if err := w.Flush(ctx); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("flush: %v", err)
		}
		begin := time.Now()
		w.Close()
		if d := time.Since(begin); d < time.Second || d > 2*time.Second {
			t.Errorf("closed after %v", d)
		}
	})
}
