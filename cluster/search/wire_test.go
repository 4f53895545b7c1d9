package search

import (
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/reference"
)

// randomRequest and randomResponse generate valid messages.
func randomRequest(rng *rand.Rand) *readRequest {
	q := &readRequest{kind: []kind{kindExplain, kindPath, kindScore}[rng.IntN(3)], index: rng.Uint64()}
	q.query = indexer.Query{Group: indexer.GroupID(rng.Uint32()), Partition: indexer.PartitionID(rng.Uint32()), Anchor: rng.Uint64()}
	for range rng.IntN(40) {
		q.query.Locals = append(q.query.Locals, rng.Uint64())
	}
	switch q.kind {
	case kindScore:
		q.query.Anchor = 0
		q.sequence = rng.IntN(2) == 0
		q.traits = indexer.Traits{Hybrid: rng.IntN(2) == 0, Chunk: rng.Uint32(), MinLoad: rng.Uint32()}
		q.details = indexer.Details(rng.IntN(int(indexer.AllDetails) + 1))
		q.selection = indexer.Selection{TopK: rng.IntN(9), Seed: uint16(rng.Uint32())}
		for range rng.IntN(3) {
			q.selection.Slots = append(q.selection.Slots, indexer.Slot(rng.IntN(1<<16)))
			q.selection.Except = append(q.selection.Except, indexer.Slot(rng.IntN(1<<16)))
		}
	case kindPath:
		q.before = rng.Uint64()
	case kindExplain:
		q.slot = indexer.Slot(rng.IntN(1 << 16))
	}
	return q
}

func randomResponse(rng *rand.Rand, q *readRequest) *rowResponse {
	a := new(rowResponse)
	a.readResponse = readResponse{status: status(1 + rng.IntN(numStatus-1)), current: rng.IntN(2) == 0, index: rng.Uint64(), age: time.Duration(rng.Uint32()) * time.Millisecond}
	if a.status != statusOK {
		return a
	}
	deepest := uint32(len(q.query.Locals))
	slots := func(share int) (out []indexer.Slot) {
		top := 1 << rng.IntN(17)
		for range rng.IntN(300) {
			if s := indexer.Slot(rng.IntN(top)); rng.IntN(share) == 0 && !slices.Contains(out, s) {
				out = append(out, s)
			}
		}
		return out
	}
	if rng.IntN(2) == 0 {
		a.unreadable = slots(4)
	}
	depth := func() uint32 { return 1 + rng.Uint32N(deepest) }
	switch q.kind {
	case kindScore:
		if deepest == 0 {
			break
		}
		common := depth()
		for _, s := range slots(1 + rng.IntN(3)) {
			d := common
			if rng.IntN(4) == 0 {
				d = depth()
			}
			t := reference.TierRow{Slot: s, Depth: cells{d, d, deepest, deepest}}
			if rng.IntN(8) == 0 {
				t.Depth = cells{depth() - 1, depth(), depth(), depth()}
				slices.Sort(t.Depth[:])
			} else if d != common {
				t.Depth = cells{d, d, d, d}
			}
			if t.Depth[indexer.Device] > 0 {
				a.scores.Rows = append(a.scores.Rows, reference.Row{Slot: s, Depth: t.Depth[indexer.Device]})
			}
			if t.Depth[indexer.External] > t.Depth[indexer.Device] {
				a.scores.Tiers = append(a.scores.Tiers, t)
			}
		}
		for _, s := range slots(2) {
			a.scores.Own = append(a.scores.Own, reference.TierRow{Slot: s, Depth: cells{common, rng.Uint32N(2), 0, common}})
		}
		for _, s := range slots(4) {
			a.scores.Mixed = append(a.scores.Mixed, reference.PrefixRow{Slot: s, Prefix: indexer.Prefix{Length: deepest, Host: depth(), Lower: 1}})
		}
	case kindExplain:
		for range q.query.Locals {
			a.states = append(a.states, indexer.BlockState{Tiers: indexer.TierMask(rng.IntN(16)), Known: rng.IntN(2) == 0, Evicted: rng.IntN(2) == 0})
		}
	case kindPath:
		for range rng.IntN(int(deepest) + 1) {
			a.path = append(a.path, rng.Uint64())
		}
	}
	return a
}

var wireOptions = cmp.Options{
	cmp.AllowUnexported(readRequest{}, readResponse{}, rowResponse{}), cmpopts.EquateEmpty(),
	cmpopts.IgnoreFields(readResponse{}, "slots", "table", "open", "scores", "unreadable"),
	cmpopts.SortSlices(func(a, b reference.Row) bool { return a.Slot < b.Slot }),
	cmpopts.SortSlices(func(a, b reference.TierRow) bool { return a.Slot < b.Slot }),
	cmpopts.SortSlices(func(a, b reference.PrefixRow) bool { return a.Slot < b.Slot }),
	cmpopts.SortSlices(func(a, b indexer.Slot) bool { return a < b }),
}

func TestWireRoundTrip(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	var q readRequest
	var a readResponse
	for range 600 {
		wantQ := randomRequest(rng)
		raw := appendRequest(nil, wantQ)
		if err := decodeRequest(raw, &q); err != nil {
			t.Fatalf("%+v: %v", wantQ, err)
		}
		if d := cmp.Diff(wantQ, &q, wireOptions); d != "" {
			t.Fatal(d)
		}
		wantA := randomResponse(rng, wantQ)
		for _, raw = range [][]byte{wantA.encode(q.kind), appendResponse(nil, q.kind, wantA.inSets())} {
			if len(raw)%8 != 0 {
				t.Fatalf("response of %d bytes", len(raw))
			}
			if err := decodeResponse(raw, &q, &a); err != nil {
				t.Fatalf("%+v: %v", wantA, err)
			}
			if d := cmp.Diff(wantA, a.inRows(), wireOptions); d != "" {
				t.Fatal(d)
			}
		}
		// Truncated messages and trailing bytes are rejected.
		cut := raw[:8*rng.IntN(len(raw)/8)]
		if wantA.status == statusOK && decodeResponse(cut, &q, &a) == nil {
			t.Fatalf("a response cut from %d to %d bytes passes", len(raw), len(cut))
		}
		if decodeResponse(append(raw, 0, 0, 0, 0, 0, 0, 0, 0), &q, &a) == nil {
			t.Fatal("a response with something behind it passes")
		}
	}
}

// Two thousand slots with the same depth take one bit each.
func TestWireSize(t *testing.T) {
	const emptyTables = 3 * 8
	a := &rowResponse{readResponse: readResponse{status: statusOK}}
	for s := range 2000 {
		a.scores.Rows = append(a.scores.Rows, reference.Row{Slot: indexer.Slot(s), Depth: 40})
	}
	if n := len(appendResponse(nil, kindScore, a.inSets())); n > 320+emptyTables {
		t.Errorf("%d bytes", n)
	}
	a.scores.Rows[7].Depth = 3
	if n := len(appendResponse(nil, kindScore, a.inSets())); n > 330+emptyTables {
		t.Errorf("with one other depth: %d bytes", n)
	}
	for s := range indexer.Slot(2000) {
		a.scores.Tiers = append(a.scores.Tiers, reference.TierRow{Slot: s, Depth: cells{40, 50, 50, 50}})
		a.scores.Own = append(a.scores.Own, reference.TierRow{Slot: s, Depth: cells{40, 50}})
		a.scores.Mixed = append(a.scores.Mixed, reference.PrefixRow{Slot: s, Prefix: indexer.Prefix{Length: 50, Device: 40, Host: 50}})
	}
	if n := len(appendResponse(nil, kindScore, a.inSets())); n > 4*320 {
		t.Errorf("with all tables: %d bytes", n)
	}
}

// The decoder rejects values that no correct node sends.
func TestWireRefuses(t *testing.T) {
	q := &readRequest{kind: kindScore, query: indexer.Query{Locals: []uint64{1, 2, 3}}}
	ok := readResponse{status: statusOK}
	row := func(slot, depth uint32) rowResponse {
		return rowResponse{readResponse: ok, scores: reference.Result{Scores: reference.Scores{Rows: []reference.Row{{Slot: indexer.Slot(slot), Depth: depth}}}}}
	}
	tier := func(d ...uint32) rowResponse {
		return rowResponse{readResponse: ok, scores: reference.Result{Scores: reference.Scores{Tiers: []reference.TierRow{{Depth: [4]uint32(d)}}}}}
	}
	for name, a := range map[string]rowResponse{
		"depth 0": row(1, 0), "too deep": row(1, 4), "slot": row(1<<16, 1),
		"slot twice":          {readResponse: ok, scores: reference.Result{Scores: reference.Scores{Rows: []reference.Row{{Slot: 1, Depth: 2}, {Slot: 1, Depth: 3}}}}},
		"same slot and depth": {readResponse: ok, scores: reference.Result{Scores: reference.Scores{Rows: []reference.Row{{Slot: 900, Depth: 2}, {Slot: 900, Depth: 2}}}}},
		"tiers fall":          tier(1, 3, 2, 3), "tiers too deep": tier(1, 1, 1, 4),
		"unreadable twice": {readResponse: ok, unreadable: []indexer.Slot{900, 900}},
		"status":           {readResponse: readResponse{status: numStatus}},
		"no status":        {},
	} {
		var got readResponse
		if err := decodeResponse(a.encode(kindScore), q, &got); err == nil {
			t.Errorf("%s: %+v", name, got)
		}
	}
	for name, result := range map[string]reference.Result{
		"tiers fall":     {Scores: reference.Scores{Tiers: []reference.TierRow{{Depth: cells{1, 3, 2, 3}}}}},
		"own too deep":   {Own: []reference.TierRow{{Slot: 1, Depth: cells{1}}, {Slot: 2, Depth: cells{1}}, {Slot: 3, Depth: cells{0, 4}}}},
		"own twice":      {Own: []reference.TierRow{{Slot: 1, Depth: cells{1}}, {Slot: 1, Depth: cells{2}}}},
		"mixed too many": {Mixed: []reference.PrefixRow{{Prefix: indexer.Prefix{Length: 1, Host: 2}}}},
	} {
		if err := decodeResponse((&rowResponse{readResponse: ok, scores: result}).encode(kindScore), q, &readResponse{}); err == nil {
			t.Errorf("score with %s", name)
		}
	}
	if err := decodeResponse(appendResponse(nil, kindPath, &readResponse{status: statusOK, path: []uint64{1, 2, 3, 4}}), &readRequest{kind: kindPath, query: q.query}, &readResponse{}); err == nil {
		t.Error("a path longer than the sequence")
	}
	for _, retired := range []kind{1, 4} {
		if err := decodeRequest(appendRequest(nil, &readRequest{kind: retired}), new(readRequest)); err == nil {
			t.Errorf("a request of kind %d", retired)
		}
	}
}

func FuzzRequest(f *testing.F) {
	rng := rand.New(rand.NewPCG(3, 4))
	for range 20 {
		f.Add(appendRequest(nil, randomRequest(rng)))
	}
	f.Fuzz(func(t *testing.T, raw []byte) {
		var q readRequest
		if err := decodeRequest(raw, &q); err != nil {
			return
		}
		var again readRequest
		if err := decodeRequest(appendRequest(nil, &q), &again); err != nil {
			t.Fatalf("%+v: %v", q, err)
		}
		if !reflect.DeepEqual(q, again) {
			t.Fatalf("%+v became %+v", q, again)
		}
	})
}

func FuzzResponse(f *testing.F) {
	rng := rand.New(rand.NewPCG(5, 6))
	for range 40 {
		q := randomRequest(rng)
		f.Add(randomResponse(rng, q).encode(q.kind), byte(q.kind), uint16(len(q.query.Locals)))
	}
	f.Fuzz(func(t *testing.T, raw []byte, k byte, blocks uint16) {
		q := &readRequest{kind: kind(k), query: indexer.Query{Locals: make([]uint64, blocks)}}
		var a, again readResponse
		if err := decodeResponse(raw, q, &a); err != nil {
			return
		}
		for _, r := range a.inRows().scores.Rows {
			if r.Depth == 0 || r.Depth > uint32(blocks) {
				t.Fatalf("row %+v of %d blocks", r, blocks)
			}
		}
		if err := decodeResponse(appendResponse(nil, q.kind, &a), q, &again); err != nil {
			t.Fatalf("%+v: %v", a, err)
		}
		if d := cmp.Diff(a.inRows(), again.inRows(), wireOptions); d != "" {
			t.Fatal(d)
		}
	})
}
