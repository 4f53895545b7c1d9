package sim

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/shard/catalog"
)

// A node with a pushed stream of another model hangs, announces that, and is killed. It stays a member.
func TestDeadNodeKeepsNoBacklog(t *testing.T) {
	inWorld(t, Config{Seed: 1, Nodes: 4, Engines: 4, Partitions: 4, Replicas: 2, Slow: true}, false, func(w *world) {
		victim := w.named(firstIngestNode(w))
		w.addGuest(victim, true)
		w.traffic(time.Second)
		w.hangLoops(victim, 3*time.Second)
		w.traffic(time.Second)
		victim.kill()
		for _, n := range w.up() {
			if len(n.backlogs()) == 0 {
				w.fail("%s has not heard of the backlog", n.name)
			}
		}
		w.requireNothing((*node).backlogs)
	})
}

// A node that is only cut off may still feed other owners, so the backlog of its pushed stream stays marked.
func TestSilentNodeKeepsItsBacklog(t *testing.T) {
	inWorld(t, Config{Seed: 1, Nodes: 4, Engines: 4, Partitions: 4, Replicas: 2, Slow: true}, false, func(w *world) {
		slow := w.named(firstIngestNode(w))
		observer := w.which(func(n *node) bool { return n != slow && n.name != leader(w) })[0]
		w.addGuest(slow, true)
		w.traffic(time.Second)
		w.hangLoops(slow, 15*time.Second)
		w.traffic(time.Second)
		w.net.setCut(slow.name, observer.name, planeLinks)
		w.changed()
		w.traffic(12 * time.Second)
		if load := w.view().Workload(slow.name); load.Movable() > 0 || len(observer.backlogs()) == 0 {
			w.fail("%s has the backlogs %v, and %s the streams %+v", observer.name, observer.backlogs(), slow.name, load)
		}
	})
}

// Without a second replica, the marks end although the engines are idle and the node stays a member.
func TestMarksEndAfterTheLossOfALastReplica(t *testing.T) {
	inWorld(t, Config{Seed: 1, Nodes: 4, Engines: 2, Partitions: 8, Replicas: 1, Slow: true}, false, func(w *world) {
		w.traffic(3 * time.Second)
		w.tick(10 * time.Second)
		w.which(func(n *node) bool { return w.view().Workload(n.name).Movable() == 0 })[0].kill()
		w.tick(grace)
		if len(w.up()[0].markedResponses()) == 0 {
			w.fail("the dead node had no last replica")
		}
		w.tick(lastReplicaFor - grace)
		w.requireNothing((*node).markedResponses)
	})
}

// Tables with numbers as keys name no model, so this test counts their entries.
func TestPastModelsLeaveNoEntries(t *testing.T) {
	if !canSearchMemory {
		t.Skip("the search takes no locks, which the race detector would report")
	}
	const models = 40
	inWorld(t, Config{Seed: 1, Nodes: 2, Engines: 1, Partitions: 4, Replicas: 2}, false, func(w *world) {
		comeAndGo := func() (entries []map[string]int) {
			for range models {
				w.addGuest(w.up()[0], w.guests.added%2 == 0)
				w.traffic(200 * time.Millisecond)
				g := w.guests.present[0]
				w.closeGuests()
				u := catalog.Unregistration{Worker: g.Worker, Model: g.Group.Model}
				if err := w.up()[0].member.Node().Unregister(context.Background(), u); err != nil {
					w.fail("unregister: %v", err)
				}
			}
			w.tick(5 * time.Second)
			for _, n := range w.up() {
				entries = append(entries, searchMemory(n.member, func(string) bool { return false }).entries)
			}
			return entries
		}
		before, after := comeAndGo(), comeAndGo()
		for i := range after {
			for field, n := range after[i] {
				const fixedTrie = "state.sourceTable.nodes" // allocates its 64 nodes on demand
				if n-before[i][field] >= models/2 && field != fixedTrie {
					w.fail("%s has grown from %d to %d entries", field, before[i][field], n)
				}
			}
		}
	})
}

func TestSearchMemoryFindsEveryKindOfTable(t *testing.T) {
	type entry = struct{ name string }
	root := new(struct {
		byKey   map[string]int
		list    []*entry
		any     any
		shared  sync.Map
		pointer atomic.Pointer[entry]
		value   atomic.Value
		fake    *node
		cycle   any
	})
	root.byKey = map[string]int{"a": 1}
	root.list = []*entry{nil, {"b"}}
	root.any = entry{"c"}
	root.shared.Store(1, &entry{"d"})
	root.pointer.Store(&entry{"e"})
	root.value.Store("f")
	root.fake = &node{name: "not part of a node"}
	root.cycle = root
	var got []string
	for _, m := range searchMemory(root, func(string) bool { return true }).found {
		got = append(got, fmt.Sprint(m.text, m.path))
	}
	want := []string{"a[byKey]", "b[list name]", "c[any name]", "d[shared name]", "e[pointer name]", "f[value]"}
	if !slices.Equal(got, want) {
		t.Errorf("found %v, want %v", got, want)
	}
}
