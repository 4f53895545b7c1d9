package query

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
		Worker: instance, Rank: rank, Group: catalog.GroupKey{Model: "m"}, BlockSize: 4, Endpoint: "tcp://h:1",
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
		if !ok || p == nowhere || r.workerAt(p).Instance != h.Worker || r.Ranks[p].Number != h.Rank {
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
	n.Prune(old)
	if got := n.countUsages(); got != 2 {
		t.Errorf("%d incarnations after pruning with an old view, want 2", got)
	}
	if _, err := c.Unregister(c.index+1, catalog.Unregistration{Worker: "2", Model: "m"}); err != nil {
		t.Fatal(err)
	}
	n.Prune(c.View())
	if got := n.countUsages(); got != 1 {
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
			retired, _ := c.Unregister(c.index, catalog.Unregistration{Worker: instance, Model: "m"}) // it may be unknown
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
		describe := func(r *Roster) string { return fmt.Sprint(r.Workers, r.Ranks, r.places, r.settled, r.words, r.Table()) }
		if describe(got) != describe(want) {
			t.Fatalf("index %d:\n%s, want\n%s", v.Index, describe(got), describe(want))
		}
		p := Place(random.IntN(len(got.Ranks)))
		got.noteMatches(int(got.holders[p].slot/64), 1<<(got.holders[p].slot%64))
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
	clear(n.group(first.Group.ID, 0).usages)
	v := c.register(t, "2500a", 0)
	if next := n.roster(v, v.Groups()[0]); len(next.Ranks) != len(first.Ranks)+1 {
		t.Fatalf("%d ranks", len(next.Ranks))
	}
	if lookups := n.countUsages(); lookups != 1 {
		t.Errorf("%d incarnations were looked up", lookups)
	}
}

// restartTogether gives workers of one rank new incarnations in one Raft batch, so that those share their number.
func (c *testCatalog) restartTogether(t *testing.T, instances ...string) {
	v := c.View()
	c.index++
	for _, instance := range instances {
		w, _ := v.Worker(instance)
		if _, err := c.NewIncarnation(c.index, instance, 0, w.Ranks[0].Incarnation); err != nil {
			t.Fatal(err)
		}
	}
}

func (c *testCatalog) unregister(t *testing.T, instance, model string) {
	c.index++
	if _, err := c.Unregister(c.index, catalog.Unregistration{Worker: instance, Model: model}); err != nil {
		t.Fatal(err)
	}
}

func TestRanksThatRestartTogetherHaveTheirOwnUsage(t *testing.T) {
	c := testCatalog{Catalog: catalog.New()}
	for _, instance := range []string{"a", "b", "c"} {
		c.register(t, instance, 0)
	}
	c.restartTogether(t, "a", "b", "c")
	var n Names
	missed := func(instance string) uint64 {
		w, _ := c.View().Worker(instance)
		return n.MissedQueries(w.Group.ID, &w.Ranks[0])
	}
	matchA := func() {
		r := n.roster(c.View(), c.View().Groups()[0])
		r.queries.Add(1)
		r.noteMatches(0, 1<<r.holders[0].slot)
	}
	missed("c")
	matchA()
	if got := missed("c"); got != 1 {
		t.Errorf("c has missed %d queries, want 1", got)
	}
	c.unregister(t, "b", "m")
	matchA()
	missed("a")
	matchA()
	if a, c := missed("a"), missed("c"); a != 0 || c != 3 {
		t.Errorf("after b has left, a has missed %d queries and c %d, want 0 and 3", a, c)
	}
}

// Without scrapes, nothing calls Prune.
func TestNamesDoNotGrowWithPastModels(t *testing.T) {
	c := testCatalog{Catalog: catalog.New()}
	var n Names
	for i := range 100 {
		c.index++
		r := catalog.Registration{Worker: "w", Group: catalog.GroupKey{Model: fmt.Sprint("m", i)}, BlockSize: 4, Endpoint: "tcp://h:1"}
		if err := c.Register(c.index, r); err != nil {
			t.Fatal(err)
		}
		n.roster(c.View(), c.View().Groups()[0])
		c.unregister(t, "w", r.Group.Model)
	}
	if got := n.countUsages(); got != 1 {
		t.Errorf("%d usages remain, want only the latest", got)
	}
	if n.Prune(c.View()); n.countUsages() != 0 {
		t.Error("the latest model remains after Prune")
	}
}

func (n *Names) countUsages() (count int) {
	for _, g := range n.groups.Range {
		count += len(g.(*groupNames).usages)
	}
	return count
}
