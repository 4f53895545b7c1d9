package sim

import (
	"testing"

	"github.com/kvcluster/kvcluster/chaos/model"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// worldWithHistory returns a world with one engine that held three blocks of prompt 0, then two.
func worldWithHistory(t *testing.T) (*world, *state.View) {
	w := newWorld(Config{Partitions: 4})
	e := &engine{w: w, id: "e0", published: model.New[string](model.Config{})}
	e.begin(held{})
	e.begin(held{0: {0b111, 0}})
	e.begin(held{0: {0b011, 0b100}})
	e.begin(held{0: {0b011, 0}})
	w.engines = []*engine{e}
	c := catalog.New()
	if err := c.Register(7, catalog.Registration{Worker: "e0", Group: groupKey, BlockSize: blockTokens, Endpoint: "engine"}); err != nil {
		t.Fatal(err)
	}
	return w, &state.View{Index: 7, Catalog: c.View()}
}

// The checker detects scores that are too high or too low, unless the response's mark allows them.
func TestCheckResponse(t *testing.T) {
	for _, c := range []struct {
		name         string
		from         since
		got          walk
		completeness indexer.Completeness
		wrong        bool
	}{
		{"as it is", since{3, 7}, walk{2, 2, 2}, indexer.Completeness{}, false},
		{"too high", since{3, 7}, walk{3, 3, 3}, indexer.Completeness{}, true},
		{"too high in the host tier", since{3, 7}, walk{2, 3, 3}, indexer.Completeness{}, true},
		{"too high on the disk", since{3, 7}, walk{2, 2, 3}, indexer.Completeness{}, true},
		{"too high and partial", since{3, 7}, walk{3, 3, 3}, indexer.Completeness{Partial: true}, true},
		{"too high and stale", since{3, 7}, walk{3, 3, 3}, indexer.Completeness{Stale: true}, false},
		{"too low", since{3, 7}, walk{1, 1, 1}, indexer.Completeness{}, true},
		{"too low and partial", since{3, 7}, walk{1, 1, 1}, indexer.Completeness{Partial: true}, false},
		{"too low in another life", since{3, 6}, walk{0, 0, 0}, indexer.Completeness{}, false},
		{"the removal is under way", since{1, 7}, walk{3, 3, 3}, indexer.Completeness{}, false},
		{"between two tiers", since{2, 7}, walk{2, 3, 3}, indexer.Completeness{}, false},
		{"what it never held", since{0, 7}, walk{4, 4, 4}, indexer.Completeness{}, true},
		{"a new life shows the past", since{3, 6}, walk{3, 3, 3}, indexer.Completeness{}, false},
	} {
		w, v := worldWithHistory(t)
		w.checkResponse(response{Completeness: c.completeness, at: "n0", view: v, walks: map[string]walk{"e0": c.got}}, v, 0, []since{c.from}, w.began)
		if w.failed() != c.wrong {
			t.Errorf("%s: %v", c.name, w.mu.failures)
		}
	}
}

// A new incarnation replays every state of its engine's run, including those before a lost batch, and no
// state of an earlier run.
func TestOrigin(t *testing.T) {
	w := newWorld(Config{Partitions: 4})
	e := w.newEngine(0)
	e.store(w.prompts[0], 0, 3, 0)
	e.lose()
	if at := e.origin(e.last()); at != 0 {
		t.Errorf("after a lost batch a replay begins at state %d", at)
	}
	e.restart()
	if at := e.origin(e.last()); at != e.last() {
		t.Errorf("after a restart a replay begins at state %d of %d", at, e.last())
	}
	e.check("close", e.pub.Close())
}

func TestHybridWalk(t *testing.T) {
	m := tierBits{0b000111, 0b111100, 0b100010, 0b010000}
	if got, want := m.walk(true), (walk{2, 5, 5}); got != want {
		t.Errorf("%v, want %v", got, want)
	}
}
