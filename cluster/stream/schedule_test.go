package stream

import (
	"fmt"
	"reflect"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// The ticks visit a large fleet of busy workers in even shares, each worker about once a second.
func TestFlowingSourcesTakeTurns(t *testing.T) {
	const workers, ticks = 5 * flowingPerTick, 50
	var cursors [workers]atomic.Int64 // by slot
	countCursors := func(_ *Config, d *Deps) { d.Cursor = func(c Cursor) { cursors[c.Slot].Add(1) } }
	run(t, []option{countCursors}, func(w *world) {
		var engines []*mockEngine
		for i := range workers {
			engines = append(engines, w.engine(fmt.Sprint("e", i), false))
			w.register(fmt.Sprint("w", i), engines[i])
		}
		tick := func() (published int) {
			before := w.m.Status()
			for _, e := range engines {
				e.publish(batch(store("", "a")))
			}
			w.wait(w.m.cfg.Tick)
			for i, s := range w.m.Status() {
				if s != before[i] {
					published++
				}
			}
			return published
		}
		w.wait(10 * time.Second)
		for range 10 {
			tick()
		}
		for slot := range cursors {
			cursors[slot].Store(0)
		}
		for range ticks {
			if n := tick(); n > 2*flowingPerTick {
				t.Fatalf("one tick published the status of %d sources", n)
			}
			for _, s := range w.m.Status() {
				if age := time.Since(s.LastMessage); age > w.m.cfg.CursorEvery+w.m.cfg.Tick {
					t.Fatalf("the status of %s is %v old", s.Worker, age)
				}
			}
		}
		for slot := range cursors {
			equal(t, fmt.Sprint("cursors of slot ", slot), cursors[slot].Load(), 10)
		}
		w.wait(3 * time.Second)
		for _, s := range w.m.Status() {
			equal(t, "acknowledged batch of "+s.Worker, s.Ranks[0].Acknowledged, 10+ticks-1)
		}
	})
}

// addGrowth reads the counters as an array of words.
func TestCountersAreWords(t *testing.T) {
	var check func(reflect.Type)
	check = func(typ reflect.Type) {
		switch typ.Kind() {
		case reflect.Struct:
			for i := range typ.NumField() {
				check(typ.Field(i).Type)
			}
		case reflect.Array:
			check(typ.Elem())
		case reflect.Uint64:
		default:
			t.Errorf("a counter has type %v", typ)
		}
	}
	check(reflect.TypeFor[SourceCounters]())
	check(reflect.TypeFor[RankCounters]())
}

// Cursors go to every peer, so those of slots that began at different times must share a message.
func TestCursorsAreSentTogether(t *testing.T) {
	var mu sync.Mutex
	moments := map[time.Time]int{}
	record := func(_ *Config, d *Deps) {
		d.Cursor = func(Cursor) {
			mu.Lock()
			defer mu.Unlock()
			moments[time.Now()]++
		}
	}
	run(t, []option{record}, func(w *world) {
		var engines []*mockEngine
		publishFor := func(d time.Duration) {
			const step = 100 * time.Millisecond
			for range d / step {
				for _, e := range engines {
					e.publish(batch(store("", "ab"), remove("ab")))
				}
				w.wait(step)
			}
		}
		for _, name := range []string{"w1", "w2", "w3"} {
			e := w.engine(name, true)
			w.register(name, e)
			engines = append(engines, e)
			publishFor(1300 * time.Millisecond)
		}
		mu.Lock()
		clear(moments)
		mu.Unlock()
		publishFor(5 * time.Second)
		mu.Lock()
		defer mu.Unlock()
		equal(t, "rounds of cursors", len(moments), 5)
		for _, cursors := range moments {
			equal(t, "cursors in a round", cursors, len(engines))
		}
	})
}
