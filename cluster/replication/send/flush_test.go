package send

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
)

// FlushLocal waits for the local index, regardless of acknowledgements from peers.
func TestFlushLocal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newFixture(t, func(c *Config) { c.Index = newLateIndex(nil) })
		p.fan.OnPeer(sessionTo("b", 1), true) // it never acknowledges
		l := p.register("i0")
		w := p.fan.NewWriter().(*writer)
		for seq := range uint64(40) {
			must(t, w.Write(frame(l, indexer.PartitionID(seq%2), seq)))
		}
		mark := w.local.AppendMark(nil)
		if w.local.Passed(mark) {
			t.Fatal("the index is not late")
		}
		must(t, p.fan.FlushLocal(t.Context(), l.Group, l.Slot))
		if !w.local.Passed(mark) {
			t.Error("not flushed")
		}
		w.Close()
		must(t, p.fan.FlushLocal(t.Context(), l.Group, l.Slot)) // a closed writer does not block it
		must(t, p.fan.cfg.Index.Close())
	})
}

// A closing writer that has stopped waiting for its peers may still have unapplied frames in the local index.
// FlushLocal waits for them, because its caller is about to dump the replica.
func TestFlushLocalWhileAWriterCloses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newFixture(t, func(c *Config) { c.Index, c.CloseTimeout = newLateIndex(nil), time.Nanosecond })
		p.fan.OnPeer(sessionTo("b", 1), true) // it never acknowledges
		l := p.register("i0")
		w := p.fan.NewWriter().(*writer)
		for seq := range uint64(40) {
			must(t, w.Write(frame(l, indexer.PartitionID(seq%2), seq)))
		}
		mark := w.local.AppendMark(nil)
		done := make(chan struct{})
		go func() {
			w.Close()
			close(done)
		}()
		synctest.Wait()
		time.Sleep(time.Microsecond)
		if w.local.Passed(mark) {
			t.Fatal("the index is not late")
		}
		must(t, p.fan.FlushLocal(t.Context(), l.Group, l.Slot))
		if !w.local.Passed(mark) {
			t.Error("not flushed")
		}
		<-done
		must(t, p.fan.cfg.Index.Close())
	})
}

// FlushLocal ends a resync of a local replica before another node writes that replica.
func TestFlushLocalCancelsResync(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 1, func(c *Config) { c.Throttle = 2_000 })
		w.open = newLateIndex
		for _, name := range []string{"a", "b"} {
			w.start(name)
		}
		w.begin(state.Move{Partition: 0, To: "b"})
		w.register("i0", "a")
		w.node("a").startFeed(1, 5*time.Millisecond)
		time.Sleep(3 * time.Second)
		w.begin(state.Move{Partition: 0, To: "a"})
		fan, l := w.node("a").fan, w.incarnation("i0")
		running := func() *resync {
			fan.localResyncs.mu.Lock()
			defer fan.localResyncs.mu.Unlock()
			return fan.localResyncs.all[keyOf(l.Group, l.Slot)]
		}
		for deadline := time.Now().Add(5 * time.Second); running() == nil && time.Now().Before(deadline); {
			time.Sleep(time.Millisecond)
		}
		before := running()
		if before == nil {
			t.Fatal("no resync")
		}
		short, cancel := context.WithTimeout(t.Context(), time.Microsecond)
		if err := fan.FlushLocal(short, l.Group, l.Slot); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("flush without time: %v", err)
		}
		cancel()
		begin := time.Now()
		must(t, fan.FlushLocal(t.Context(), l.Group, l.Slot))
		if d := time.Since(begin); d > time.Second {
			t.Errorf("the resync was waited for, %v", d)
		}
		select {
		case <-before.ended:
		default:
			t.Error("the resync goes on")
		}
		synctest.Wait() // the failure is counted after ended is closed
		if st := fan.Stats(); st.Peers["a"].FailedResyncs != 1 {
			t.Errorf("%+v", st)
		}
		time.Sleep(30 * time.Second)
		w.end(30 * time.Second)
	})
}
