package stream

import (
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/indexer/translate"
)

// slowHeir stands for the translator of a large worker.
type slowHeir struct{ *translate.Translator }

func (h slowHeir) Inherit(parts []translate.Inherited) (blocks, loose int, err error) {
	time.Sleep(20 * time.Second)
	return h.Translator.Inherit(parts)
}

func TestInheritDelaysNoOtherStream(t *testing.T) {
	slow := func(c *Config, d *Deps) {
		c.Loops = 1
		d.NewTranslator = func(c translate.Config) translate.Interface { return slowHeir{translate.New(c)} }
	}
	runWithOwners(t, []option{slow}, func(w *world, x *fakeOwners) {
		large, other := w.engine("e1", true), w.engine("e2", true)
		w.register("w1", large)
		grow(large, 0, 5)
		w.wait(2 * time.Second) // until the owners have the cursor
		x.move(func() {})
		w.register("w2", other)
		grow(other, 0, 3)
		w.settle()
		equal(t, "blocks of the other worker", w.source("w2").Ranks[0].Translator.Mapped, 3)
		equal(t, "blocks inherited meanwhile", w.source("w1").Ranks[0].Translator.Mapped, 0)
		w.wait(20 * time.Second)
		equal(t, "blocks inherited", w.source("w1").Ranks[0].Translator.Mapped, 5)
		equal(t, "incarnations", w.renewals, 0)
	})
}
