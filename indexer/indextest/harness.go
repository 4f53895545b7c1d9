package indextest

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
)

// waitTimeout bounds every wait in the suite. A correct index never comes close to it.
const waitTimeout = 30 * time.Second

// The default group and partition of the fixed scenarios.
const (
	group     indexer.GroupID     = 3
	partition indexer.PartitionID = 5
)

// harness is one index under test with one Writer and one Reader. Only the test's goroutine uses it.
type harness struct {
	*testing.T
	x       indexer.Index
	w       indexer.Writer
	r       indexer.Reader
	builder indexer.FrameBuilder
	seq     uint64 // sequence of the latest frame
	closed  bool   // close was called
	// restored means that the contents came from a dump. Checks of evictions and parent hashes are relaxed.
	restored bool
}

func newHarness(t *testing.T, open Open) *harness {
	x := open(t)
	return &harness{T: t, x: x, w: x.NewWriter(), r: x.NewReader()}
}

func (b *harness) close() {
	if b.closed {
		return
	}
	b.closed = true
	b.w.Close()
	b.r.Close()
	if err := b.x.Close(); err != nil {
		b.Errorf("close: %v", err)
	}
}

// at identifies a replica by group, partition and slot. frame.String prints this type's name.
type at struct {
	g indexer.GroupID
	p indexer.PartitionID
	s indexer.Slot
}

func slot(s indexer.Slot) at { return at{group, partition, s} }

// ops builds the operations of one frame.
type ops struct {
	*indexer.FrameBuilder
}

// write submits one frame without waiting for it to be applied.
func (b *harness) write(a at, build func(o ops)) {
	b.Helper()
	b.seq++
	b.builder.Reset(indexer.Header{Group: a.g, Partition: a.p, Slot: a.s, Incarnation: 1, AssignmentEpoch: 1, Sequence: b.seq})
	build(ops{&b.builder})
	if err := b.w.Write(b.builder.Frame()); err != nil {
		b.Fatalf("write: %v", err)
	}
}

// do sends one frame and waits until it is applied.
func (b *harness) do(a at, build func(o ops)) {
	b.Helper()
	b.write(a, build)
	b.flush()
}

func (b *harness) flush() {
	b.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	defer cancel()
	if err := b.w.Flush(ctx); err != nil {
		b.Fatalf("flush: %v (written %d, applied %d)", err, b.w.Written(), b.w.Applied())
	}
}

func (b *harness) purge(g indexer.GroupID, s indexer.Slot) {
	b.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	defer cancel()
	if err := b.x.Purge(ctx, g, s); err != nil {
		b.Fatalf("purge: %v", err)
	}
}

// store appends a device store whose engine hashes are derived from the local hashes.
func (o ops) store(run indexer.Run, parent indexer.Parent, locals ...uint64) {
	o.storeIn(indexer.Device, run, 0, parent, locals...)
}

// extend appends a device store at the end of a run.
func (o ops) extend(run indexer.Run, start uint32, locals ...uint64) {
	o.storeIn(indexer.Device, run, start, indexer.Parent{}, locals...)
}

func (o ops) storeIn(tier indexer.Tier, run indexer.Run, start uint32, parent indexer.Parent, locals ...uint64) {
	l, e := o.Store(tier, run, start, parent, len(locals))
	copy(l, locals)
	for i, h := range locals {
		e[i] = engineOf(h)
	}
}

func engineOf(local uint64) uint64 { return local*0x9e3779b97f4a7c15 + 0xe }

// drop appends a device drop of n positions.
func (o ops) drop(run indexer.Run, from, n int) {
	o.Drop(indexer.Device, indexer.MakeRange(run, from, n))
}

func (o ops) claim(tier indexer.Tier, run indexer.Run, from, n int) {
	o.Claim(tier, indexer.MakeRange(run, from, n))
}

func root() indexer.Parent { return indexer.Parent{} }

func anchor(a uint64) indexer.Parent { return indexer.Parent{Anchor: a} }

func under(run indexer.Run, pos uint32) indexer.Parent {
	return indexer.Parent{Kind: indexer.ParentName, Run: run, Pos: pos}
}

// seq returns n consecutive numbers, starting at first.
func seq(first, n int) []uint64 {
	s := make([]uint64, n)
	for i := range s {
		s[i] = uint64(first + i)
	}
	return s
}

// rows maps slots to device depths.
type rows map[indexer.Slot]uint32

// want checks the device scores of a query in the default group and partition. It expects no tier rows.
func (b *harness) want(name string, locals []uint64, want rows) {
	b.Helper()
	b.wantAt(name, indexer.Query{Group: group, Partition: partition, Locals: locals}, want, nil)
}

// tiers maps slots to the results of their tier walks.
type tiers map[indexer.Slot][indexer.NumTiers]uint32

// wantAt checks the device rows and the tier rows of a query.
func (b *harness) wantAt(name string, q indexer.Query, want rows, lower tiers) {
	b.Helper()
	got, gotTiers := b.match(name, q)
	if err := sameScores(got, gotTiers, want, lower); err != nil {
		b.Errorf("%s: %v", name, err)
	}
}

func (b *harness) match(name string, q indexer.Query) (rows, tiers) {
	b.Helper()
	got, lower, err := match(b.r, q)
	if err != nil {
		b.Errorf("%s: %v", name, err)
	}
	return got, lower
}

// match runs a query and returns the scores as maps. It fails on rows that violate the contract.
func match(r indexer.Reader, q indexer.Query) (rows, tiers, error) {
	// The reader must discard the previous contents of the tables.
	var out indexer.Sets
	out.Scores.Add(1<<30, 9, 9, 9, 10)
	r.MatchSets(q, 0, &out)
	return collect(out.Scores, len(q.Locals))
}

// collect returns the device scores, and the tier walks that go beyond them, for a query of n blocks.
func collect(scores indexer.Table, n int) (rows, tiers, error) {
	var errs []error
	got, lower := rows{}, tiers{}
	seen := map[indexer.Slot]bool{}
	for _, row := range scores {
		longest := int(row.Depth[indexer.External])
		if row.Bits == 0 || !slices.IsSorted(row.Depth[:]) || longest == 0 || longest > n {
			errs = append(errs, fmt.Errorf("bad row %+v of a query of %d blocks", row, n))
		}
		for slot := range row.Slots {
			if seen[slot] {
				errs = append(errs, fmt.Errorf("slot %d has two rows", slot))
			}
			seen[slot] = true
			if row.Depth[indexer.Device] > 0 {
				got[slot] = row.Depth[indexer.Device]
			}
			if row.HasLowerTiers() {
				lower[slot] = row.Depth
			}
		}
	}
	return got, lower, errors.Join(errs...)
}

func sameScores(got rows, gotTiers tiers, want rows, wantTiers tiers) error {
	var errs []error
	for s, d := range want {
		if got[s] != d {
			errs = append(errs, fmt.Errorf("slot %d: depth %d, want %d", s, got[s], d))
		}
	}
	for s, d := range got {
		if want[s] == 0 {
			errs = append(errs, fmt.Errorf("slot %d: depth %d, want no row", s, d))
		}
	}
	for s, d := range wantTiers {
		if g, ok := gotTiers[s]; !ok || g != d {
			errs = append(errs, fmt.Errorf("slot %d: tier walk %v (present: %t), want %v", s, g, ok, d))
		}
	}
	for s, d := range gotTiers {
		if _, ok := wantTiers[s]; !ok {
			errs = append(errs, fmt.Errorf("slot %d: tier walk %v, want no tier row", s, d))
		}
	}
	if len(errs) > 8 {
		errs = append(errs[:8], fmt.Errorf("and %d more", len(errs)-8))
	}
	return errors.Join(errs...)
}

// await polls ok until it returns true. ok also returns the observed state, for the timeout message.
func (b *harness) await(what string, ok func() (bool, any)) {
	b.Helper()
	deadline := time.Now().Add(waitTimeout)
	for {
		done, seen := ok()
		if done {
			return
		}
		if time.Now().After(deadline) {
			b.Fatalf("%s: not within %v; last seen: %+v", what, waitTimeout, seen)
		}
		time.Sleep(time.Millisecond)
	}
}

func (b *harness) faults() uint64 { return b.x.Stats().Faults }
