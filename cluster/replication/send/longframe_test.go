package send

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
)

// A frame that exceeds the link's payload limit arrives during a resync of its replica. The resync restarts
// from a new dump, and the session stays usable.
func TestFrameTooLongForTheLink(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := threeNodes(t, func(c *Config) { c.Throttle = 20_000 })
		time.Sleep(2 * time.Second)
		feed := w.node("a").feed()
		feed.setQuiet(true)
		fan := w.node("a").fan
		w.begin(state.Move{Partition: 2, To: "c", Drop: "b"})
		l := w.incarnation("i0")
		buffering := func() bool {
			s := fan.table.Load().slots.get(l.Group, l.Slot)
			s.mu.Lock()
			defer s.mu.Unlock()
			c := s.live(fan.peers.get("c"))
			return c != nil && c.buffering.has(2)
		}
		// The resync may finish between two polls. The assertions below hold in that case too.
		for i := 0; !buffering() && i < 5000; i++ {
			time.Sleep(time.Millisecond)
		}
		var b indexer.FrameBuilder
		b.Reset(indexer.Header{Group: l.Group, Partition: 2, Slot: l.Slot, Incarnation: l.Incarnation, AssignmentEpoch: w.epochOf("i0"), Sequence: 1 << 40})
		locals, engines := b.Store(indexer.Device, 1<<16, 0, indexer.Parent{}, 20_000)
		for i := range locals {
			locals[i], engines[i] = uint64(i), uint64(i)
		}
		feed.stop()
		w.node("a").fed.Store(nil)
		_ = feed.truth.Write(b.Frame())
		if err := feed.w.Write(b.Frame()); err != nil {
			t.Fatal(err)
		}
		time.Sleep(2 * time.Minute)
		if !fan.Up("c") || feed.w.Applied() != feed.w.Written() || len(w.view().Jobs) > 0 {
			t.Errorf("c can be reached: %v; %d of %d frames acknowledged, %d jobs open", fan.Up("c"), feed.w.Applied(), feed.w.Written(), len(w.view().Jobs))
		}
		w.end(60 * time.Second)
	})
}
