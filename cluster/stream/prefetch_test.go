package stream

import (
	"testing"

	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// prefetchSpy is a decoder that notes which blocks the loop passes to a translator while their batch is decoded.
type prefetchSpy struct {
	Decoder
	loop        func() *loop
	told        map[*slot][]uint64
	unannounced int
}

func (d *prefetchSpy) Announce(f func(hasParent bool, parent uint64, hashes []uint64)) {
	d.Decoder.Announce(func(hasParent bool, parent uint64, hashes []uint64) {
		l := d.loop()
		before := l.prefetched
		f(hasParent, parent, hashes)
		n := l.prefetched - before
		d.told[l.decoding] = append(d.told[l.decoding], hashes[:n]...)
		d.unannounced += len(hashes) - n
	})
}

// A translator prefetches every event while its batch is decoded, provided that the slot is known before
// decoding. It never prefetches the events of another slot.
func TestTranslatorsPrefetch(t *testing.T) {
	var decoder *prefetchSpy
	spy := func(_ *Config, d *Deps) {
		w := d.Log.(*world)
		decoder = &prefetchSpy{
			Decoder: event.NewDecoder(event.DecoderConfig{}),
			loop:    func() *loop { return w.m.loops[0] },
			told:    map[*slot][]uint64{},
		}
		d.NewDecoder = func() Decoder { return decoder }
	}
	check := func(w *world, prefetched, unannounced int) {
		t.Helper()
		w.settle()
		got, wrong := 0, 0
		for sl, hashes := range decoder.told {
			if len(hashes) > 0 {
				got += len(hashes)
				wrong += max(0, len(hashes)-int(sl.N.Stored+sl.N.Dropped))
			}
		}
		equal(t, "blocks told", got, prefetched)
		equal(t, "blocks not told", decoder.unannounced, unannounced)
		equal(t, "blocks told in vain", wrong, 0)
	}
	run(t, []option{spy}, func(w *world) { // one rank per engine
		for _, name := range []string{"w1", "w2"} {
			e := w.engine(name, true)
			w.register(name, e)
			e.publish(batch(store("", "abc"), store("abc", "de"), remove("abc")))
			e.publish(batch(store("", "xyz")))
		}
		check(w, 18, 0)
	})
	run(t, []option{spy}, func(w *world) { // two ranks on one port
		e := w.engine("e1", true)
		w.register("w1", e, 0, 1)
		e.publish(rankBatch(0, store("", "abc")))
		e.publish(rankBatch(1, store("", "abx")))
		check(w, 0, 6)
	})
	run(t, []option{spy}, func(w *world) { // a pushing engine
		p := w.pusher("t")
		w.registerAs(catalog.Registration{Worker: "w1", Endpoint: pushed, Topic: "t"})
		p.connect()
		p.publish(batch(store("", "abc")))
		p.publish(batch(remove("abc")))
		check(w, 4, 0)
	})
}
