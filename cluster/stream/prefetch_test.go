package stream

import (
	"testing"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/translate"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// prefetchSpy is a translator that counts which blocks were passed to Ahead before their event.
type prefetchSpy struct {
	translate.Interface
	ahead                   map[uint64]int
	prefetched, unannounced int
}

func (t *prefetchSpy) Ahead(_ bool, _ uint64, engines []uint64) {
	for _, h := range engines {
		t.ahead[h]++
	}
}

func (t *prefetchSpy) consume(engines []uint64) {
	for _, h := range engines {
		if t.ahead[h] == 0 {
			t.unannounced++
			continue
		}
		t.ahead[h]--
		t.prefetched++
	}
}

func (t *prefetchSpy) Store(s translate.Store) translate.Outcome {
	t.consume(s.Engines)
	return t.Interface.Store(s)
}

func (t *prefetchSpy) Remove(tier indexer.Tier, engines []uint64) translate.Outcome {
	t.consume(engines)
	return t.Interface.Remove(tier, engines)
}

// A translator prefetches every event while its batch is decoded, provided that the slot is known before
// decoding. It never prefetches the events of another slot.
func TestTranslatorsPrefetch(t *testing.T) {
	var all map[indexer.Slot]*prefetchSpy
	spy := func(_ *Config, d *Deps) {
		all = map[indexer.Slot]*prefetchSpy{}
		d.NewTranslator = func(c translate.Config) translate.Interface {
			all[c.Slot] = &prefetchSpy{Interface: newPlain(c), ahead: map[uint64]int{}}
			return all[c.Slot]
		}
	}
	check := func(w *world, prefetched, unannounced int) {
		t.Helper()
		w.settle()
		got, missed, wrong := 0, 0, 0
		for _, s := range all {
			got, missed = got+s.prefetched, missed+s.unannounced
			for _, n := range s.ahead {
				wrong += n
			}
		}
		equal(t, "blocks told", got, prefetched)
		equal(t, "blocks not told", missed, unannounced)
		equal(t, "blocks told in vain", wrong, 0)
	}
	runWith(t, []option{spy}, func(w *world) { // one rank per engine
		for _, name := range []string{"w1", "w2"} {
			e := w.engine(name, true)
			w.register(name, e)
			e.publish(batch(store("", "abc"), store("abc", "de"), remove("abc")))
			e.publish(batch(store("", "xyz")))
		}
		check(w, 18, 0)
	})
	runWith(t, []option{spy}, func(w *world) { // two ranks on one port
		e := w.engine("e1", true)
		w.register("w1", e, 0, 1)
		e.publish(rankBatch(0, store("", "abc")))
		e.publish(rankBatch(1, store("", "abx")))
		check(w, 0, 6)
	})
	runWith(t, []option{spy}, func(w *world) { // a pushing engine
		p := w.pusher("t")
		w.registerAs(catalog.Registration{Worker: "w1", Endpoint: pushed, Topic: "t"})
		p.connect()
		p.publish(batch(store("", "abc")))
		p.publish(batch(remove("abc")))
		check(w, 4, 0)
	})
}
