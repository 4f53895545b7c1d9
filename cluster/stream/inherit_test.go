package stream

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/transfer"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/event/encode"
	"github.com/kvcluster/kvcluster/indexer/ingest"
	"github.com/kvcluster/kvcluster/indexer/sink"
	"github.com/kvcluster/kvcluster/indexer/translate"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// fakeOwners implements Failover from the test's index, the latest cursors, and the latest frame of every
// replica. world.mu guards cursors, positions and adopted; tests set the other fields while the loops are idle.
type fakeOwners struct {
	fakeAssignment
	cursors   map[indexer.Slot]Cursor       // the latest per slot
	positions map[replicaKey]indexer.Header // header of each replica's latest frame
	fail      error                         // fails every adoption
	failFor   map[indexer.Slot]error        // fails the adoptions of single slots
	silent    bool                          // Adopt never responds
	edit      func(*Inheritance)            // modifies each Inheritance
	adopted   int                           // number of adoptions that got a response
	continued int                           // number of failovers that continued the incarnation
}

type replicaKey struct {
	slot      indexer.Slot
	partition indexer.PartitionID
}

func runWithOwners(t *testing.T, opts []option, test func(w *world, x *fakeOwners)) {
	t.Helper()
	x := &fakeOwners{cursors: map[indexer.Slot]Cursor{}, positions: map[replicaKey]indexer.Header{}}
	all := append([]option{func(c *Config, d *Deps) {
		d.Failover = x
		d.Cursor = x.cursor
		make := d.NewWriter
		d.NewWriter = func() sink.Writer { return positionChecker{make(), x} }
	}}, opts...)
	run(t, all, func(w *world) {
		x.w = w
		test(w, x)
	})
}

// positionChecker is a writer that records each replica's applied position. It checks that positions strictly
// increase within an incarnation, because replicas with equal positions are assumed to be equal (rule T2).
// An incarnation with an unsound cursor is exempt, and so is a position that may repeat.
type positionChecker struct {
	sink.Writer
	x *fakeOwners
}

func (l positionChecker) Write(f indexer.Frame) error {
	h := f.Header()
	l.x.w.mu.Lock()
	k := replicaKey{h.Slot, h.Partition}
	old := l.x.positions[k]
	c := l.x.cursors[h.Slot]
	over := c.Incarnation == h.Incarnation && c.Unsound() // no successor will continue it
	over = over || old == h && transfer.Repeats(h.Sequence)
	if old.Incarnation == h.Incarnation && !over && (old.AssignmentEpoch > h.AssignmentEpoch || old.AssignmentEpoch == h.AssignmentEpoch && old.Sequence >= h.Sequence || h.Sequence == 0) && f.NumOps() > 0 && !clears(f) {
		l.x.w.faults = append(l.x.w.faults, fmt.Sprintf("applied position %+v after %+v", h, old))
	}
	l.x.positions[k] = h
	l.x.w.mu.Unlock()
	return l.Writer.Write(f)
}

// clears reports whether a frame only clears all tiers, as at the end of an incarnation. Its position is irrelevant.
func clears(f indexer.Frame) bool {
	var op indexer.Op
	f.Next(0, &op)
	return f.NumOps() == 1 && op.Kind == indexer.OpClear && op.Tier == indexer.AllTiers
}

func (x *fakeOwners) cursor(c Cursor) {
	x.w.mu.Lock()
	defer x.w.mu.Unlock()
	x.cursors[c.Slot] = c
}

func (x *fakeOwners) Adopt(group indexer.GroupID, slot indexer.Slot, incarnation, epoch uint64, done func(Inheritance, error)) {
	if x.silent {
		return
	}
	go func() {
		time.Sleep(x.w.delay)
		done(x.inheritance(group, slot, incarnation))
	}()
}

func (x *fakeOwners) inheritance(group indexer.GroupID, slot indexer.Slot, incarnation uint64) (in Inheritance, err error) {
	x.w.mu.Lock()
	defer x.w.mu.Unlock()
	x.adopted++
	if err := errors.Join(x.fail, x.failFor[slot]); err != nil {
		return in, err
	}
	c := x.cursors[slot]
	if c.Incarnation != incarnation {
		return in, nil
	}
	in.Cursors = []Cursor{c}
	for p := range indexer.PartitionID(8) {
		part := translate.Inherited{Partition: p, Cursor: c.Sequence}
		if h := x.positions[replicaKey{slot, p}]; h.Incarnation == incarnation {
			part.Cursor = max(part.Cursor, h.Sequence)
		}
		err := x.w.index.Dump(context.Background(), group, p, slot, func(s indexer.Extent) error {
			part.Extents = append(part.Extents, s)
			return nil
		})
		if err != nil {
			return in, err
		}
		in.Parts = append(in.Parts, part)
	}
	if x.edit != nil {
		x.edit(&in)
	}
	return in, nil
}

// move assigns the source of w1 to another node, runs meanwhile, and assigns it back as in a failover.
func (x *fakeOwners) move(meanwhile func()) {
	x.assign(false)
	x.w.settle()
	meanwhile()
	x.assign(true)
	x.w.settle()
}

func (w *world) failoverNote(rank int) string {
	st := w.source("w1").Ranks[rank]
	for _, n := range slices.Concat(st.Warnings, st.Notes) {
		if strings.HasPrefix(n, "taken over") {
			return strings.TrimPrefix(n, "taken over from another node: ")
		}
	}
	return ""
}

// The incarnation continues after a failover. It keeps blocks older than the engine's replay buffer, and applies
// the stores and removals that happened in the meantime.
func TestInherit(t *testing.T) {
	runWithOwners(t, nil, func(w *world, x *fakeOwners) {
		e := w.engine("e1", true)
		e.size = 4
		w.register("w1", e)
		grow(e, 0, 5)
		e.publish(batch(store("", "xyz")))
		w.wait(2 * time.Second) // until the owners have the cursor
		e.publish(batch(store("abcde", "f")))
		incarnation := w.incarnation("w1", 0)
		x.move(func() {
			w.want("abcdef", 6, "xyz", 3)
			e.publish(batch(remove("xyz")))
			e.publish(batch(store("abcdef", "g"), store("", "pq")))
		})
		w.want("abcdefg", 7, "xyz", 2, "pq", 2)
		equal(t, "incarnation", w.incarnation("w1", 0), incarnation)
		equal(t, "incarnations", w.renewals, 0)
		equal(t, "note", w.failoverNote(0), "9 blocks kept, 3 batches replayed")
		equal(t, "the replay counts as read", w.m.ReplayedBytes() > 0, true)
		equal(t, "purged", len(w.purged), 0)
		equal(t, "state", w.source("w1").Ranks[0].State, Active)
		e.publish(batch(remove("abcdefg", "pq", "xy")))
		w.want("abcdefg", 6, "pq", 1, "xyz", 1)
		x.move(func() { e.publish(batch(store("x", "y"))) }) // a second failover
		w.want("abcdefg", 6, "pq", 1, "xyz", 2)
		equal(t, "incarnation", w.incarnation("w1", 0), incarnation)
		w.unregister("w1", nil)
		w.settle()
		equal(t, "purged", len(w.purged), 1)
		equal(t, "held", w.index.Stats().Held[0], 0)
	})
}

// However often an idle worker must drop blocks, a successor continues it, and can drop further ones.
func TestInheritShed(t *testing.T) {
	for _, times := range []int{1, indexer.MaxSince, 2 * indexer.MaxSince} {
		runWithOwners(t, nil, func(w *world, x *fakeOwners) {
			e := w.engine("e1", true)
			w.register("w1", e)
			for c := range 26 { // spread the blocks over the partitions
				e.publish(batch(store("", string(rune('a'+c))+"ABCDEFGHIJKLMNOP"[:14])))
			}
			w.settle()
			drop := func() {
				before := w.source("w1").Ranks[0].Translator.Mapped
				w.m.shedShare(0.1)
				w.settle()
				equal(t, "blocks were dropped", w.source("w1").Ranks[0].Translator.Mapped < before, true)
			}
			for range times {
				drop()
			}
			w.wait(2 * time.Second)
			x.move(func() {})
			if !strings.Contains(w.failoverNote(0), "blocks kept") {
				t.Errorf("after %d times: %q", times, w.failoverNote(0))
			}
			drop()
		})
	}
}

// Dumps do not contain orphans. The cursor stays before the oldest orphan's batch, so that the successor replays
// them. That works only within ingest.DigestWindow batches.
func TestInheritOrphans(t *testing.T) {
	for back, kept := range map[int]bool{0: true, 3: true, ingest.DigestWindow - 3: true, ingest.DigestWindow - 2: false} {
		runWithOwners(t, nil, func(w *world, x *fakeOwners) {
			e := w.engine("e1", true)
			w.register("w1", e)
			e.publish(batch(store("", "a"), store("", "x")))
			e.publish(batch(store("abc", "de"), store("xy", "z"))) // c and y are unknown
			e.publish(batch(remove("xyz")))                        // removes one orphan
			for range back {
				e.publish(batch(store("", "x")))
			}
			w.wait(2 * time.Second) // until the owners have the cursor
			want := int64(0)
			if !kept {
				want = int64(e.next - 1)
			}
			equal(t, "told", indexer.LastBatch(x.cursors[0].Sequence), want)
			incarnation := w.incarnation("w1", 0)
			x.move(func() {})
			equal(t, "incarnation", w.incarnation("w1", 0), incarnation)
			w.want("abcde", 1, "xyz", 1)
			e.publish(batch(store("a", "bc"), store("x", "y")))
			depth := 3
			if kept {
				depth = 5
			}
			w.want("abcde", depth, "xyz", 2)
			w.wait(2 * time.Second)
			if kept { // no orphans remain, so the cursor advances
				equal(t, "told", indexer.LastBatch(x.cursors[0].Sequence), int64(e.next-1))
			}
		})
	}
}

// The previous ingest node's NewIncarnation commits after this node has continued the old incarnation. The new
// incarnation must replay from the oldest batch, and not from the stream's cursor.
func TestIncarnationEndedByPreviousNode(t *testing.T) {
	runWithOwners(t, nil, func(w *world, x *fakeOwners) {
		e := w.engine("e1", true)
		w.register("w1", e)
		grow(e, 0, 5)
		w.wait(2 * time.Second)
		incarnation := w.incarnation("w1", 0)
		x.move(func() { e.publish(batch(store("", "xyz"))) })
		equal(t, "incarnation", w.incarnation("w1", 0), incarnation)
		w.NewIncarnation("w1", 0, incarnation, 0, func(err error) { equal(t, "new incarnation", err, nil) })
		w.settle()
		if w.incarnation("w1", 0) == incarnation {
			t.Fatal("no new incarnation")
		}
		w.want("abcde", 5, "xyz", 3)
		e.publish(batch(remove("xyz")))
		w.settle()
		w.want("abcde", 5, "xyz", 2)
		equal(t, "incarnations asked for here", w.renewals, 1)
	})
}

// If the proof or any part of the inheritance is missing, the slot starts over. No block of the old incarnation
// counts, and the batches that the engine can replay do.
func TestNotInherited(t *testing.T) {
	contradict := func(w *world, e *mockEngine) {
		ev := store("xy", "k") // the hash of another path
		ev.Hashes[0] = hash("abc")
		e.publish(batch(store("", "xy"), ev))
	}
	for _, c := range []struct {
		name   string
		why    string
		before func(w *world, x *fakeOwners, e *mockEngine) // before the source moves
		while  func(w *world, x *fakeOwners, e *mockEngine)
		want   []any
	}{
		{"no cursor", "no owner knows how far it had come",
			func(w *world, x *fakeOwners, e *mockEngine) { clear(x.cursors) }, nil, []any{"abcde", 5}},
		{"the engine restarted", "batch 4 has other content than before: the engine restarted", nil,
			func(w *world, x *fakeOwners, e *mockEngine) {
				e.next, e.buffer = 0, nil
				for i := range 6 {
					e.publish(batch(store("uvwuvw"[:i], "uvwuvw"[i:i+1])))
				}
			}, []any{"abcde", 0, "uvwuvw", 6}},
		{"the engine restarted and has said less", "replay has nothing from batch 4 on", nil,
			func(w *world, x *fakeOwners, e *mockEngine) {
				e.next, e.buffer = 0, nil
				e.publish(batch(store("", "u")))
			}, []any{"abcde", 0, "u", 1}},
		{"the buffer does not reach back", "replay begins at 7, after batch 4", nil,
			func(w *world, x *fakeOwners, e *mockEngine) {
				e.size = 3
				e.publish(batch(store("", "u")))
				e.publish(batch(store("u", "v")))
				e.publish(batch(store("", "p")))
				e.publish(batch(store("p", "q")))
				e.publish(batch(store("uv", "w")))
			}, []any{"abcde", 0, "uv", 0, "pq", 2}},
		{"adoption fails", "partition 3 has no owner",
			func(w *world, x *fakeOwners, e *mockEngine) { x.fail = errors.New("partition 3 has no owner") }, nil, []any{"abcde", 5}},
		{"owners do not answer", "the owners did not answer",
			func(w *world, x *fakeOwners, e *mockEngine) { x.silent = true }, nil, []any{"abcde", 5}},
		{"a partition is missing", "7 of 8 partitions",
			func(w *world, x *fakeOwners, e *mockEngine) {
				x.edit = func(in *Inheritance) { in.Parts = in.Parts[:7] }
			}, nil, []any{"abcde", 5}},
		{"a copy is older than its cursor", "partition 2 at batch 3",
			func(w *world, x *fakeOwners, e *mockEngine) {
				x.edit = func(in *Inheritance) { in.Parts[2].Cursor = indexer.Sequence(3, 0) }
			}, nil, []any{"abcde", 5}},
		{"a dump that cannot be", "cannot be inherited: partition 3 comes twice",
			func(w *world, x *fakeOwners, e *mockEngine) {
				x.edit = func(in *Inheritance) { in.Parts[2] = in.Parts[3] }
			}, nil, []any{"abcde", 5}},
		{"hashes contradict each other", errUnsound.Error(),
			func(w *world, x *fakeOwners, e *mockEngine) { contradict(w, e) }, nil, []any{"abcde", 5, "xy", 2}},
		{"hashes contradicted each other, and more came", errUnsound.Error(),
			func(w *world, x *fakeOwners, e *mockEngine) {
				contradict(w, e)
				w.wait(3 * time.Second)
				e.publish(batch(store("xy", "z")))
			}, nil, []any{"abcde", 5, "xyz", 3}},
		{"the replay hangs", "replay failed (silent)", nil,
			func(w *world, x *fakeOwners, e *mockEngine) { e.hang = true }, []any{"abcde", 0}},
	} {
		t.Run(c.name, func(t *testing.T) {
			runWithOwners(t, nil, func(w *world, x *fakeOwners) {
				e := w.engine("e1", true)
				w.register("w1", e)
				grow(e, 0, 5)
				w.wait(2 * time.Second)
				if c.before != nil {
					c.before(w, x, e)
				}
				first := catalog.Retired{Group: 1, Slot: 0, Incarnation: w.incarnation("w1", 0)}
				x.move(func() {
					if c.while != nil {
						c.while(w, x, e)
					}
				})
				w.wait(time.Minute)
				w.want(c.want...)
				equal(t, "incarnations", w.renewals, 1)
				if note := w.failoverNote(0); !strings.HasPrefix(note, "started over ("+c.why+"), ") {
					t.Errorf("note %q, want %q", note, c.why)
				}
				// This process wrote the old incarnation, so it reports the purge, exactly once.
				if len(w.purged) != 1 || w.purged[0] != first {
					t.Errorf("purged %v, want %v", w.purged, first)
				}
				e.hang = false
				e.publish(batch(store("", "mn")))
				w.want("mn", 2)
				equal(t, "restarts beyond one", w.source("w1").Counters.Restarts > 1, false)
			})
		})
	}
}

// A manager does not report the purge of an incarnation that it has neither written nor continued.
func TestForeignIncarnationNotInherited(t *testing.T) {
	runWithOwners(t, nil, func(w *world, x *fakeOwners) {
		e := w.engine("e1", true)
		w.ingestedElsewhere(e, "abc")
		old := catalog.Retired{Group: 1, Slot: 0, Incarnation: w.incarnation("w1", 0)}
		w.delay = time.Second
		x.assign(true)
		w.wait(5 * time.Second)
		equal(t, "asked", x.adopted, 1)
		equal(t, "incarnations", w.renewals, 1)
		equal(t, "purged", len(w.purged), 0)
		equal(t, "reports", w.m.Reports(old), false)
		w.want("abc", 0)
	})
}

// A disowned incarnation must not become owned again if the source changes before the new incarnation arrives.
// Its purge would then never be reported.
func TestForeignIncarnationStaysForeign(t *testing.T) {
	runWithOwners(t, nil, func(w *world, x *fakeOwners) {
		e := w.engine("e1", true)
		w.ingestedElsewhere(e, "abc")
		old := catalog.Retired{Group: 1, Slot: 0, Incarnation: w.incarnation("w1", 0)}
		w.refuseRank = func(rank uint32) error { return catalog.ErrExhausted }
		x.assign(true)
		w.wait(3 * time.Second)
		equal(t, "asked", x.adopted, 1)
		w.register("w1", e, 1)
		w.settle()
		w.mu.Lock()
		w.refuseRank = nil
		w.mu.Unlock()
		w.wait(time.Minute)
		equal(t, "incarnations", w.renewals, 1)
		equal(t, "purged", len(w.purged), 0)
		equal(t, "reports", w.m.Reports(old), false)
	})
}

// Reports returns true just before the adoption fails. The caller relies on that promise, so the manager must
// report the purge.
func TestForeignIncarnationEndsDuringAdoption(t *testing.T) {
	runWithOwners(t, nil, func(w *world, x *fakeOwners) {
		e := w.engine("e1", true)
		w.ingestedElsewhere(e, "abc")
		old := catalog.Retired{Group: 1, Slot: 0, Incarnation: w.incarnation("w1", 0)}
		w.delay = time.Second
		x.assign(true)
		w.wait(10 * time.Millisecond)
		equal(t, "reports", w.m.Reports(old), true) // called before the view with the incarnation's end arrives
		w.wait(5 * time.Second)
		equal(t, "asked", x.adopted, 1)
		equal(t, "purged", len(w.purged), 1)
	})
}

// A worker is unregistered during its adoption. The purge is reported, and the late response is ignored.
func TestUnregisteredDuringAdoption(t *testing.T) {
	runWithOwners(t, nil, func(w *world, x *fakeOwners) {
		e := w.engine("e1", true)
		w.register("w1", e)
		grow(e, 0, 3)
		w.wait(2 * time.Second)
		x.assign(false)
		w.settle()
		w.delay = time.Second
		x.assign(true)
		w.wait(10 * time.Millisecond)
		w.unregister("w1", nil)
		w.wait(5 * time.Second)
		equal(t, "purged", len(w.purged), 1)
		equal(t, "incarnations", w.renewals, 0)
		equal(t, "held", w.index.Stats().Held[0], 0)
	})
}

// The connection breaks repeatedly while an incarnation is being adopted.
func TestInheritAcrossDisconnects(t *testing.T) {
	runWithOwners(t, nil, func(w *world, x *fakeOwners) {
		e := w.engine("e1", true)
		w.register("w1", e)
		grow(e, 0, 3)
		w.wait(2 * time.Second)
		x.assign(false)
		w.settle()
		w.delay = time.Second
		e.disconnect()
		x.assign(true)
		w.wait(100 * time.Millisecond)
		e.connect() // during the adoption
		e.disconnect()
		w.wait(2 * time.Second)
		w.want("abc", 3)
		e.hang = true
		e.connect() // during the replay that proves the run
		w.wait(time.Second)
		e.disconnect()
		e.record(batch(store("abc", "d"), store("", "xy")))
		e.hang = false
		e.connect()
		w.wait(2 * time.Second)
		w.want("abcd", 4, "xy", 2)
		equal(t, "incarnations", w.renewals, 0)
		e.restart(0) // a real restart is still detected
		w.wait(2 * time.Second)
		w.want("abcd", 0, "xy", 0)
		equal(t, "incarnations", w.renewals, 1)
	})
}

// The ranks of one stream all continue or all start over.
func TestInheritRanks(t *testing.T) {
	for _, fail := range []bool{false, true} {
		t.Run(fmt.Sprintf("fail=%v", fail), func(t *testing.T) {
			runWithOwners(t, nil, func(w *world, x *fakeOwners) {
				e := w.engine("e1", true)
				w.register("w1", e, 0, 1)
				e.publish(rankBatch(0, store("", "abc")))
				e.publish(rankBatch(1, store("", "xyz")))
				w.wait(2 * time.Second)
				e.publish(rankBatch(1, store("xyz", "u")))
				w.mu.Lock()
				if fail {
					x.failFor = map[indexer.Slot]error{1: errNoLeader}
				}
				w.mu.Unlock()
				x.move(func() {
					e.publish(rankBatch(0, store("abc", "d")))
					e.publish(rankBatch(1, remove("xyzu")))
				})
				w.wait(10 * time.Second)
				equal(t, "rank 0", w.score("abcd"), 4)
				equal(t, "rank 1", w.score("xyzu", 1), 3)
				if fail {
					equal(t, "incarnations", w.renewals, 2)
					equal(t, "note", w.failoverNote(0), "started over (another rank of its stream starts over), 5 batches replayed")
				} else {
					equal(t, "incarnations", w.renewals, 0)
				}
			})
		})
	}
}

// The previous ingest node had begun a new incarnation for one of two ranks after an engine restart. The other
// rank's old run must not continue, whether or not the new run has reached its cursor's sequence.
func TestInheritRankOfAnotherRun(t *testing.T) {
	for _, n := range []int{2, 6} {
		t.Run(fmt.Sprint(n), func(t *testing.T) { inheritRankOfAnotherRun(t, n) })
	}
}

func inheritRankOfAnotherRun(t *testing.T, n int) {
	runWithOwners(t, nil, func(w *world, x *fakeOwners) {
		e := w.engine("e1", true)
		w.register("w1", e, 0, 1)
		e.publish(rankBatch(0, store("", "abc")))
		for i := range 4 {
			e.publish(rankBatch(1, store("xyzu"[:i], "xyzu"[i:i+1])))
		}
		w.wait(2 * time.Second)
		x.assign(false)
		w.settle()
		e.next, e.buffer = 0, nil
		first := rankBatch(0, store("", "k"))
		e.record(first)
		for i := range n {
			e.record(rankBatch(1, store("uvwuvw"[:i], "uvwuvw"[i:i+1])))
		}
		w.mu.Lock()
		c := x.cursors[0]
		other := c
		other.Sequence, other.Digest = indexer.Sequence(0, 0), digestOf(first)
		x.cursors[0] = other
		w.mu.Unlock()
		x.edit = func(in *Inheritance) {
			if in.Cursors[0].Slot == 0 {
				for i := range in.Parts {
					in.Parts[i].Cursor, in.Parts[i].Extents = indexer.Sequence(0, 0), nil
				}
			}
		}
		x.assign(true)
		w.wait(10 * time.Second)
		equal(t, "rank 1, old run", w.score("xyzu", 1), 0)
		equal(t, "incarnations", w.renewals, 1)
	})
}

// The ingest node fails after it has cleared an incarnation and before Raft commits the next one. The engine run
// is the same, but the owners' replicas are empty, so the successor must not continue them.
func TestClearedIncarnationIsNotInherited(t *testing.T) {
	runWithOwners(t, nil, func(w *world, x *fakeOwners) {
		e := w.engine("e1", true)
		w.register("w1", e)
		grow(e, 0, 5)
		w.wait(2 * time.Second)
		w.mu.Lock()
		w.refuse = errNoLeader
		w.mu.Unlock()
		e.hang = true
		e.record(batch()) // a gap that the replay cannot close
		e.publish(batch(store("", "xy")))
		w.wait(20 * time.Second)
		equal(t, "losses", w.source("w1").Counters.Losses, 1)
		w.want("abcde", 0)
		x.move(func() { e.hang = false })
		w.want("abcde", 0, "xy", 0)
		w.mu.Lock()
		w.refuse = nil
		w.mu.Unlock()
		w.wait(time.Minute)
		w.want("abcde", 5, "xy", 2)
		equal(t, "incarnations", w.renewals, 1)
	})
}

// The engine restarts right after a failover, without a disconnection. The new run's batches must not be mistaken
// for late batches of the old run, or for its continuation when they reach the sequence after the cursor.
func TestRestartRightAfterFailover(t *testing.T) {
	for _, many := range []int{1, 5, 6, 9} {
		runWithOwners(t, nil, func(w *world, x *fakeOwners) {
			e := w.engine("e1", true)
			w.register("w1", e)
			grow(e, 0, 5)
			e.publish(batch(store("", "xyz")))
			w.wait(2 * time.Second)
			x.move(func() {})
			w.wait(time.Second)
			w.want("abcde", 5, "xyz", 3)
			equal(t, "incarnations", w.renewals, 0)
			e.next, e.buffer = 0, nil
			for i := range many {
				e.publish(batch(store("", "pqrstuvwx"[:i+1])))
			}
			w.wait(time.Second)
			w.want("abcde", 0, "xyz", 0, "pqrstuvwx", many)
			equal(t, "incarnations", w.renewals, 1)
		})
	}
}

// A failover does not continue an incarnation that began late because its replay failed. The successor would
// assume that the replicas are complete, and never request the older batches.
func TestShortIncarnationIsNotInherited(t *testing.T) {
	runWithOwners(t, nil, func(w *world, x *fakeOwners) {
		e := w.engine("e1", true)
		grow(e, 0, 5)
		e.hang = true
		w.register("w1", e)
		w.wait(20 * time.Second)
		e.publish(batch(store("", "xy")))
		w.wait(2 * time.Second)
		w.want("abcde", 0, "xy", 2)
		equal(t, "short", w.source("w1").Ranks[0].Short, true)
		x.move(func() { e.hang = false })
		w.wait(time.Minute)
		w.want("abcde", 5, "xy", 2)
		equal(t, "short", w.source("w1").Ranks[0].Short, false)
		equal(t, "incarnations", w.renewals, 1)
		// The new incarnation is complete, so the next failover continues it.
		x.move(func() { e.publish(batch(remove("xy"))) })
		w.want("abcde", 5, "xy", 1)
		equal(t, "incarnations", w.renewals, 1)
	})
}

// The adopted incarnation is disproved while Raft has no leader. Its blocks stop counting at once, before a new
// incarnation can be committed.
func TestDisprovedIncarnationIsClearedAtOnce(t *testing.T) {
	runWithOwners(t, nil, func(w *world, x *fakeOwners) {
		e := w.engine("e1", true)
		w.register("w1", e)
		grow(e, 0, 5)
		w.wait(2 * time.Second)
		e.publish(batch(store("abcde", "f")))
		x.move(func() {
			w.mu.Lock()
			w.refuse = errNoLeader
			w.mu.Unlock()
			e.next, e.buffer = 0, nil
			e.publish(batch(store("", "u")))
		})
		w.want("abcdef", 0, "u", 0)
		equal(t, "held", w.index.Stats().Held[0], 0)
		w.mu.Lock()
		w.refuse = nil
		w.mu.Unlock()
		w.wait(time.Minute)
		w.want("abcdef", 0, "u", 1)
	})
}

// The successor indexes the same cache group as the previous ingest node.
func TestInheritCacheGroup(t *testing.T) {
	grouped := func(g int64, ev encode.Event) encode.Event {
		ev.Group, ev.SpecKind = g, "full_attention"
		return ev
	}
	runWithOwners(t, nil, func(w *world, x *fakeOwners) {
		e := w.engine("e1", true)
		w.register("w1", e)
		e.publish(batch(grouped(2, store("", "abc"))))
		w.wait(2 * time.Second)
		x.move(func() {
			e.publish(batch(grouped(1, store("", "xyz")), grouped(1, remove("abc"))))
			e.publish(batch(grouped(2, store("abc", "d"))))
		})
		w.want("abcd", 4, "xyz", 0)
		equal(t, "incarnations", w.renewals, 0)
	})
}
