package score

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/kvcluster/kvcluster/shard/catalog"
)

// testCatalog numbers its commands like a Raft log.
type testCatalog struct {
	*catalog.Catalog
	index uint64
}

func (c *testCatalog) register(t *testing.T, instance string, rank uint32) *catalog.View {
	c.index++
	err := c.Register(c.index, catalog.Registration{
		Instance: instance, Rank: rank, Group: catalog.GroupKey{Model: "m"}, BlockSize: 4, Endpoint: "tcp://h:1",
	})
	if err != nil {
		t.Fatal(err)
	}
	return c.View()
}

// The cached rosters follow the newest view, and a query with an older view gets the roster of its own view.
func TestNamesFollowTheView(t *testing.T) {
	c := testCatalog{Catalog: catalog.New()}
	var n Names
	roster := func(v *catalog.View) *Roster { return n.roster(v, v.Groups()[0]) }
	check := func(what string, v *catalog.View, want string) {
		t.Helper()
		if got := fmt.Sprint(roster(v).Table().Ranks); got != want {
			t.Errorf("%s: %s, want %s", what, got, want)
		}
	}
	check("first", c.register(t, "b", 3), "[{b 3}]")
	second := c.register(t, "a", 0)
	third := c.register(t, "b", 1)
	check("third", third, "[{a 0} {b 1} {b 3}]")
	check("old view", second, "[{a 0} {b 3}]")
	check("third again", third, "[{a 0} {b 1} {b 3}]")
	r := roster(third)
	if roster(third) != r {
		t.Error("the roster of one view was built twice")
	}
	for slot, p := range r.places {
		h, ok := r.Group.Holder(uint32(slot))
		if !ok || p == nowhere || r.workerAt(p).Instance != h.Instance || r.Ranks[p].Number != h.Rank {
			t.Errorf("slot %d: %+v, place %d", slot, h, p)
		}
	}
}

// Pruning with an old view keeps the usage of newer incarnations.
func TestPruneKeepsNewerIncarnations(t *testing.T) {
	c := testCatalog{Catalog: catalog.New()}
	old := c.register(t, "1", 0)
	newer := c.register(t, "2", 0)
	var n Names
	n.roster(newer, newer.Groups()[0])
	count := func() (incarnations int) {
		for range n.incarnations.Range {
			incarnations++
		}
		return incarnations
	}
	n.Prune(old)
	if got := count(); got != 2 {
		t.Errorf("%d incarnations after pruning with an old view, want 2", got)
	}
	if _, err := c.Unregister(c.index+1, catalog.Unregistration{Instance: "2", Model: "m"}); err != nil {
		t.Fatal(err)
	}
	n.Prune(c.View())
	if got := count(); got != 1 {
		t.Errorf("%d incarnations after one was unregistered, want 1", got)
	}
}

func TestDerivedRosterEqualsANewOne(t *testing.T) {
	c := testCatalog{Catalog: catalog.New()}
	random := rand.New(rand.NewPCG(1, 1))
	var n Names
	views := []*catalog.View{c.register(t, "stays", 0)}
	for range 2000 {
		instance := fmt.Sprint(random.IntN(150))
		if w, _ := c.View().Worker(instance); random.IntN(3) > 0 {
			c.register(t, instance, uint32(len(w.Ranks)))
		} else {
			c.index++
			retired, _ := c.Unregister(c.index, catalog.Unregistration{Instance: instance, Model: "m"}) // it may be unknown
			for _, slot := range retired {
				c.Purged(c.index, slot)
			}
		}
		views = append(views, c.View())
		if random.IntN(3) == 0 {
			continue
		}
		v := views[len(views)-1-random.IntN(min(len(views), 3))] // a slow query has an older one
		got := n.roster(v, v.Groups()[0])
		want := new(Names).newRoster(v, v.Groups()[0])
		describe := func(r *Roster) string { return fmt.Sprint(r.Workers, r.Ranks, r.places, r.settled, r.Table()) }
		if describe(got) != describe(want) {
			t.Fatalf("index %d:\n%s, want\n%s", v.Index, describe(got), describe(want))
		}
		p := Place(random.IntN(len(got.Ranks)))
		got.noteMatch(got.holders[p].slot, p)
		if !got.holders[p].usage.matched.Load() {
			t.Fatalf("index %d: a match is lost, because an earlier holder of the slot had one", v.Index)
		}
	}
}

func TestNewWorkerCostsARosterNoLookupOfOthers(t *testing.T) {
	c := testCatalog{Catalog: catalog.New()}
	var n Names
	for i := range 5000 {
		c.register(t, fmt.Sprint(i), 0)
	}
	first := n.roster(c.View(), c.View().Groups()[0])
	n.incarnations.Clear()
	v := c.register(t, "2500a", 0)
	if next := n.roster(v, v.Groups()[0]); len(next.Ranks) != len(first.Ranks)+1 {
		t.Fatalf("%d ranks", len(next.Ranks))
	}
	lookups := 0
	for range n.incarnations.Range {
		lookups++
	}
	if lookups != 1 {
		t.Errorf("%d incarnations were looked up", lookups)
	}
}
