package stream

import (
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/mock/mockdynamo"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/budget"
	"github.com/kvcluster/kvcluster/indexer/losses"
)

// storeAndDrop has a new worker store a path with vLLM's hashes, and drops it.
func (w *world) storeAndDrop(path string) *mockEngine {
	e := w.engine("e1", false)
	w.register("w1", e)
	root := store("", path)
	for i := range path {
		root.Hashes[i] = pickled(path[:i+1], "0", "")
	}
	e.publish(batch(root))
	w.want(path, len(path))
	w.m.shedShare(1)
	w.settle()
	w.want(path, 0)
	return e
}

func TestDroppedPrefixHealsWhileTheNodeIsFull(t *testing.T) {
	runHealing(t, nil, func(w *world, query func(Prompt)) {
		e := w.storeAndDrop("abc")
		e.publish(batch(vllmStore("abcd", "0", "")))
		query(Prompt{Tokens: tokens("abce")})
		e.publish(batch(vllmStore("abce", "0", "")))
		w.want("abcd", 4, "abce", 4)
	})
}

func TestPrefixThatDoesNotFitIsNotRestoredOverAndOver(t *testing.T) {
	runHealing(t, nil, func(w *world, query func(Prompt)) {
		prefix := strings.Repeat("a", 20)
		e := w.storeAndDrop(prefix)
		const endings = "bcdefghijklmnopqrstuvwxyz"
		for _, last := range endings {
			e.publish(batch(vllmStore(prefix+string(last), "0", "")))
			query(Prompt{Tokens: tokens(prefix)})
			w.m.shedShare(1)
			w.settle()
		}
		if n := int(w.source("w1").Ranks[0].Counters.Healed); n < len(prefix) || n > len(prefix)+len(endings) {
			t.Errorf("%d blocks were restored for %d stored ones", n, len(endings))
		}
	})
}

func TestSharedPrefixReturnsFromADumpWhileTheNodeIsFull(t *testing.T) {
	full := func(_ *Config, d *Deps) {
		d.OwnersUsage = func() ([]budget.Usage, bool) { return []budget.Usage{{Index: 1, IndexLimit: 1}}, true }
	}
	below := func(prompt, conversation int) mockdynamo.Event {
		ev := cached(indexer.Host, conversation, 100, 110)
		ev.Parent = cached(indexer.Host, prompt, 100, 101).Parent
		return ev
	}
	runDynamo(t, func(f *dynamoFleet) {
		d := f.start(1, 0, hostPrompts(0, 20)...)
		f.settle()
		f.m.shedShare(1)
		f.settle()
		for app := range 10 {
			d.publish(below(app, app))
			f.wait(10 * time.Second)
			equal(t, "dumps for a single conversation", d.Dumps(), 1+app)
			d.publish(below(app, 100+app))
			f.wait(5 * time.Second)
			d.want(app, 110)
		}
		f.wait(time.Minute)
		equal(t, "dumps", d.Dumps(), 11)
		equal(t, "blocks", f.rank("1", 0).Translator.Mapped, 10*120)
		equal(t, "lacking blocks", f.rank("1", 0).Lacking, 10*100)

		// The dump is ahead of the stream, whose other stores must not be skipped.
		d.publish(below(10, 10), below(10, 110))
		d.Record(cached(indexer.Device, 50, 0, 5))
		f.wait(5 * time.Second)
		d.publish(cached(indexer.Device, 50, 5, 6))
		f.wait(20 * time.Second)
		d.want(50, 6)
		d.want(10, 110)
	}, full)
}

func TestAnotherNodeContinuesTheReportOfADrop(t *testing.T) {
	var shared []losses.Loss
	run(t, nil, func(w *world) {
		w.storeAndDrop("abc")
		shared, _ = w.m.LossesSince(0)
	})
	run(t, nil, func(w *world) {
		w.m.MergeLosses(shared)
		w.register("w1", w.engine("e1", false))
		if r := w.source("w1").Ranks[0]; r.LastShed.IsZero() || r.Lacking != 3 || !r.LastCleared.IsZero() {
			t.Errorf("dropped at %v with %d blocks lacking, and cleared at %v", r.LastShed, r.Lacking, r.LastCleared)
		}
		w.wait(losses.ReportedFor)
		if left, _ := w.m.LossesSince(0); len(left) > 0 {
			t.Errorf("the report never ends: %+v", left)
		}
	})
}
