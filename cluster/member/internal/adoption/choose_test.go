package adoption

import (
	"errors"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard"
)

func none(string) bool { return false }

// choose must return errAbsent while a silent owner is alive, because any other error clears the worker.
func TestAdoptionWaitsForASlowOwner(t *testing.T) {
	v := &state.View{Owners: [][]state.Owner{{{Name: "dead"}, {Name: "slow"}}}}
	for _, alive := range []bool{true, false} {
		reachable := func(name string) bool { return alive && name == "slow" }
		_, err := (&Adopter{began: time.Now().Add(-time.Hour)}).choose(v, map[string]ownerReport{"self": {}}, shard.AllStripes, reachable, none)
		if err == nil || errors.Is(err, errAbsent) != alive {
			t.Errorf("the silent owner is alive: %v; error: %v", alive, err)
		}
	}
}

func TestCursorOfAnAdoption(t *testing.T) {
	const incarnation, unsound = 7, 0xffff
	// report has a cursor unless that is 0, and the applied position of each partition's replica.
	type positions = map[indexer.PartitionID]uint64
	report := func(cursor, digest uint64, at positions) (r ownerReport) {
		if cursor > 0 {
			r.cursor = wire.Cursor{SlotIncarnation: wire.SlotIncarnation{Incarnation: incarnation}, Sequence: cursor, Digest: digest}
		}
		for p, sequence := range at {
			r.replicas = append(r.replicas, wire.AppliedPosition{Partition: p, Sequence: sequence})
		}
		return r
	}
	both, first := report(80, 0, positions{0: 88, 1: 8}), report(80, 0, positions{0: 88})
	v := &state.View{Owners: [][]state.Owner{{{Name: "a"}, {Name: "b"}}, {{Name: "a"}, {Name: "b"}, {Name: "skipped"}}}}
	for name, c := range map[string]struct {
		a, b    ownerReport
		from    uint64 // 0 = no cursor
		unsound bool
		awaits  bool // if the skipped owner is reachable
	}{
		"former owner":                    {a: both, b: report(16, 0, nil), from: 80},
		"former owner, then unsound":      {a: both, b: report(16, unsound, nil), from: 80},
		"old snapshot of an idle replica": {a: both, b: report(16, 0, positions{0: 16, 1: 8}), from: 80},
		"only replica has an old cursor":  {a: first, b: report(16, 0, positions{1: 8}), from: 16},
		"earlier unsound cursor":          {a: both, b: report(16, unsound, positions{1: 8}), from: 16, unsound: true},
		"later unsound cursor":            {a: first, b: report(88, unsound, positions{1: 8}), from: 88, unsound: true},
		"no cursor, but a later frame":    {a: first, b: report(0, 0, positions{1: 88}), from: 80},
		"no cursor for one partition":     {a: first, b: report(0, 0, positions{1: 8}), awaits: true},
		"no cursor yet":                   {a: report(0, 0, positions{0: 8}), b: report(0, 0, positions{1: 0})},
	} {
		for _, alive := range []bool{true, false} {
			reports, reachable := map[string]ownerReport{"a": c.a, "b": c.b}, func(string) bool { return alive }
			chosen, err := (&Adopter{}).choose(v, reports, shard.AllStripes, reachable, none)
			if err != nil {
				t.Fatalf("%s: %v", name, err)
			}
			covered := coverageOf(incarnation, reports, matching(reports, chosen), chosen)
			if got, ok := covered.common(); ok != (c.from > 0) || ok && (got.Sequence != c.from || got.Unsound() != c.unsound) {
				t.Errorf("%s: cursor %+v, %t; want %d, unsound: %t", name, got, ok, c.from, c.unsound)
			}
			if err := covered.awaitsOwner(v, reports, shard.AllStripes, reachable); errors.Is(err, errAbsent) != (c.awaits && alive) {
				t.Errorf("%s: the skipped owner is reachable: %t; error: %v", name, alive, err)
			}
		}
	}
}

func TestReplicasAtARepeatedPosition(t *testing.T) {
	v := &state.View{Owners: [][]state.Owner{{{Name: "a"}, {Name: "b"}}}}
	at := []wire.AppliedPosition{{Sequence: indexer.Sequence(1, indexer.MaxSince)}}
	for _, handover := range []bool{false, true} {
		reports := map[string]ownerReport{"a": {handover, wire.Cursor{Sequence: 16}, at}, "b": {handover, wire.Cursor{Sequence: 80}, at}}
		chosen, err := (&Adopter{}).choose(v, reports, shard.AllStripes, func(string) bool { return true }, none)
		if have := matching(reports, chosen); err != nil || len(have["b"]) != 1 || (len(have["a"]) == 1) != handover {
			t.Errorf("handover %t: %+v, %v", handover, have, err)
		}
	}
}

func TestSidelinedOwnerIsDumpedOnlyIfItIsAhead(t *testing.T) {
	v := &state.View{
		Members: []state.Member{{Name: "a", Quarantine: state.Quarantine{Cause: "network", Step: 1}}, {Name: "b"}},
		Owners:  [][]state.Owner{{{Name: "a"}, {Name: "b"}}},
	}
	for sequence, want := range map[uint64]string{7: "b", 8: "a"} {
		reports := map[string]ownerReport{"a": {replicas: []wire.AppliedPosition{{Sequence: sequence}}}, "b": {replicas: []wire.AppliedPosition{{Sequence: 7}}}}
		chosen, err := (&Adopter{}).choose(v, reports, shard.AllStripes, func(string) bool { return true }, none)
		if err != nil || chosen[0].node != want {
			t.Errorf("a is at %d: %+v, %v; want %s", sequence, chosen, err, want)
		}
	}
}
