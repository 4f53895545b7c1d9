package stream

import (
	"math"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/sink"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// pollCounter counts the calls of Applied, of which each poll makes one.
type pollCounter struct {
	sink.Writer
	polls *atomic.Int64
}

func (c pollCounter) Reach(indexer.GroupID, indexer.Slot) func() bool { return appliedAll(c) }

func (c pollCounter) Applied() uint64 {
	c.polls.Add(1)
	return c.Writer.Applied()
}

func TestPollingCostsTheSameHoweverMuchWaits(t *testing.T) {
	visits := func(waiting int64) (n int64) {
		var polls atomic.Int64
		run(t, []option{func(c *Config, d *Deps) {
			c.Loops = 1
			inner := d.NewWriter
			d.NewWriter = func() sink.Writer { return pollCounter{inner(), &polls} }
		}}, func(w *world) {
			l := w.m.loops[0]
			l.tl.Post(func() {
				for range waiting {
					l.purges = append(l.purges, &purge{mark: math.MaxUint64})
				}
				l.startPolling()
			})
			polls.Store(0)
			w.wait(time.Second)
			n = polls.Load() * waiting
		})
		return n
	}
	if few, many := visits(150), visits(1500); many > 2*few {
		t.Errorf("%d visits a second while 150 slots wait, and %d while 1,500 do", few, many)
	}
}

func TestIdleSourcesShareFewTicksAndNoTickHasThousands(t *testing.T) {
	const tick = 200 * time.Millisecond
	now := time.Unix(1e9, 12345)
	for sources, want := range map[int]int{100: 1, 5000: quietTicks} {
		l := &loop{cfg: &Config{Tick: tick}, sources: map[uint64]*source{}}
		for id := range uint64(sources) {
			l.sources[3*id] = &source{loop: l, spec: catalog.Source{ID: 3 * id}}
		}
		visits := map[time.Duration]int{}
		for _, s := range l.sources {
			visits[s.nextIdleVisit(now).Sub(now)]++
		}
		for after, n := range visits {
			if len(visits) != want || after > quietTicks*tick || n > 2*max(idlePerTick, sources/quietTicks) {
				t.Fatalf("%d sources take %d ticks, and %d are due after %v", sources, len(visits), n, after)
			}
		}
	}
}
