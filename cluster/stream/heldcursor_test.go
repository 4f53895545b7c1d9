package stream

import (
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/shard/catalog"
)

// A cluster at protocol 14 kept no doubts in its catalog. In its snapshots, only a cursor says that stores were missed.
func TestSuccessorRaisesADoubtThatOnlyTheCursorHas(t *testing.T) {
	const missedFlag = 0x8000 // see TestStoredNotes in package ingest
	for flag, want := range map[uint64]catalog.Doubts{0: 0, missedFlag: catalog.DoubtMissedStores} {
		runWithOwners(t, nil, func(w *world, x *fakeOwners) {
			e := w.engine("e1", true)
			w.register("w1", e)
			e.publish(batch(store("", "abc")))
			w.wait(2 * time.Second)
			x.move(func() {
				w.mu.Lock()
				defer w.mu.Unlock()
				c := x.cursors[0]
				c.Digest |= flag
				x.cursors[0] = c
			})
			w.wait(10 * time.Second)
			w.want("abc", 3)
			equal(t, "doubts", w.doubts(), want)
		})
	}
}
