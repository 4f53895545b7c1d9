package state

import (
	"errors"
	"fmt"
	"testing"

	"github.com/kvcluster/kvcluster/shard/catalog"
)

// part gives a command an ID, as its proposer would.
func part(n int, c Command) Command {
	c.ID = [16]byte{byte(n), byte(n >> 8), 2}
	return c
}

// Unregistering 1,000 workers takes one entry, with a result for each worker. Purging their slots takes one
// entry per member.
func TestBatch(t *testing.T) {
	const workers = 1000
	members := []string{"a", "b", "c"}
	l := newLog(members...)
	for i := range workers {
		ok(t, l.register(fmt.Sprint(i), "a"))
	}
	before := l.Index()
	leave := Command{Batch: make([]Command, workers+1)}
	for i := range leave.Batch { // the last worker does not exist
		leave.Batch[i] = part(i, Command{Unregister: &Unregister{catalog.Unregistration{Worker: fmt.Sprint(i), Model: "m"}}})
	}
	var retired []catalog.Retired
	for i, r := range ok(t, l.do(leave)).Parts {
		if i == workers {
			if !errors.Is(r.Err(), catalog.ErrNotFound) {
				t.Errorf("a worker that is not there: %v", r.Err())
			}
			continue
		}
		retired = append(retired, ok(t, r).Retired...)
	}
	v := l.View()
	if len(retired) != workers || len(v.Catalog.Workers()) != 0 || len(v.Assignments) != 0 || len(v.ToPurge["b"]) != workers {
		t.Fatalf("%d retired, %d workers left, %d read, %d to purge", len(retired), len(v.Catalog.Workers()), len(v.Assignments), len(v.ToPurge["b"]))
	}
	for m, name := range members {
		purged := Command{}
		for i, r := range retired {
			purged.Batch = append(purged.Batch, part((m+2)*workers+i, Command{Purged: &Purged{Member: name, Boot: 1, Slot: r}}))
		}
		ok(t, l.do(purged))
		if left := len(l.View().ToPurge[name]); left != 0 {
			t.Errorf("%s has %d slots to purge", name, left)
		}
	}
	if entries := l.Index() - before; entries != 4 {
		t.Errorf("%d entries", entries)
	}
	ok(t, l.register("new", "a"))
	if w, _ := l.View().Catalog.Worker("new"); w.Ranks[0].Slot != 0 {
		t.Errorf("slot %d: the numbers are not free again", w.Ranks[0].Slot)
	}
}

// If the outcome of a batch is unknown, its commands are retried, possibly in a different batch. They then
// change nothing and return their earlier results.
func TestBatchRetry(t *testing.T) {
	l := newLog("a", "b")
	ok(t, l.register("1", "a"))
	ok(t, l.register("2", "a"))
	move := part(1, Command{Assign: &Assign{Source: source(l, "1"), Node: "b"}})
	wrong := part(2, Command{Assign: &Assign{Source: 99, Node: "b"}})
	ok(t, l.do(Command{Batch: []Command{move, wrong}}))
	ok(t, l.do(Command{Assign: &Assign{Source: source(l, "1"), Node: "a"}}))
	assignment := l.View().Assignments[source(l, "1")]
	r := ok(t, l.do(Command{Batch: []Command{part(3, Command{Assign: &Assign{Source: source(l, "2"), Node: "b"}}), wrong, move}}))
	if r.Parts[0].Err() != nil || !errors.Is(r.Parts[1].Err(), ErrUnknown) || r.Parts[2].Err() != nil {
		t.Errorf("outcomes %+v", r.Parts)
	}
	if got := l.View().Assignments[source(l, "1")]; got != assignment || got.Node != "a" {
		t.Errorf("a command that came again changed %+v to %+v", assignment, got)
	}
}

// A batch refuses nested batches and commands whose Raft index identifies what they create.
func TestBatchRefuses(t *testing.T) {
	l := newLog("a")
	for name, c := range map[string]Command{
		"register": {Register: &Registration{Node: "a", Registration: catalog.Registration{Worker: "1", Group: catalog.GroupKey{Model: "m"}, BlockSize: 16, Endpoint: "tcp://e:1"}}},
		"begin":    {Begin: &Begin{Moves: []Move{{Partition: 1, To: "a"}}}},
		"batch":    {Batch: []Command{{Purged: &Purged{Member: "a"}}}},
	} {
		before := canonical(l.State)
		r := l.do(Command{Batch: []Command{c}})
		if !errors.Is(r.Parts[0].Err(), ErrRefused) {
			t.Errorf("%s: %v", name, r.Parts[0].Err())
		}
		if after := canonical(l.State); after[2:] != before[2:] {
			t.Errorf("%s changed\n%s\nto\n%s", name, before, after)
		}
	}
}
