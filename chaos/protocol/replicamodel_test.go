package protocol

import (
	"testing"

	"github.com/kvcluster/kvcluster/chaos/testtier"
)

const limit = 40_000_000

type copyCase struct {
	name  string
	model Copy
	want  []Fault // any one of these; empty means that no fault is expected
}

func testCopy(t *testing.T, cases []copyCase) {
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			r, err := Explore[copyState](c.model, limit)
			checkResult(t, r, err, c.want)
		})
	}
}

func checkResult(t *testing.T, r Result, err error, want []Fault) {
	t.Helper()
	switch {
	case err != nil:
		t.Error(err)
	case len(want) == 0 && r.Fault != None:
		t.Errorf("want clean: %v", r)
	case len(want) > 0:
		found := false
		for _, f := range want {
			found = found || r.Fault == f
		}
		if !found {
			t.Errorf("want %v: %v", want, r)
		}
	}
	t.Log(r)
}

func TestCopy(t *testing.T) {
	testtier.Long.Require(t)
	testCopy(t, []copyCase{
		{"two batches", Copy{Batches: 2}, nil},
		{"the target restarts", Copy{Batches: 2, Restart: true}, nil},
		{"the ingest dies", Copy{Batches: 2, Crash: true}, nil},
		{"others", Copy{Batches: 2, Others: true}, nil},
	})
}

func TestCopyMutants(t *testing.T) {
	testtier.Long.Require(t)
	testCopy(t, []copyCase{
		{"ready without having caught up", Copy{Batches: 2, Rules: Rules{NoCatchUp: true}}, []Fault{Under}},
		{"the source is left at the commit", Copy{Batches: 2, Rules: Rules{StopAtCommit: true}}, []Fault{Under}},
		{"the ready target does not count", Copy{Batches: 2, Rules: Rules{ReadyUncounted: true}}, []Fault{Under}},
		{"no fence", Copy{Batches: 2, Rules: Rules{NoFence: true}}, []Fault{Parity}},
		{"no boot id", Copy{Batches: 2, Restart: true, Rules: Rules{NoBoot: true}}, []Fault{Under}},
		{"no tenure", Copy{Batches: 2, Crash: true, Rules: Rules{NoAssignmentEpoch: true}}, []Fault{Over, Under}},
		{"the source serves on", Copy{Batches: 2, Rules: Rules{ServeOn: true}}, []Fault{Under}},
	})
}

func TestCopyHeldBack(t *testing.T) {
	testtier.Long.Require(t)
	testCopy(t, []copyCase{
		{"two batches", Copy{Batches: 2, Hold: true, Room: 3}, nil},
		{"others, room for one", Copy{Batches: 2, Others: true, Hold: true, Room: 1}, nil},
		{"others, room for none", Copy{Batches: 2, Others: true, Hold: true}, nil},
		{"the target restarts", Copy{Batches: 2, Hold: true, Room: 1, Restart: true}, nil},
		{"the ingest dies", Copy{Batches: 2, Hold: true, Room: 1, Crash: true}, nil},
		{"the target counts once it is ready", Copy{Batches: 2, Hold: true, Room: 3, Rules: Rules{CountedLate: true}}, nil},
	})
}

func TestCopyHeldBackMutants(t *testing.T) {
	testtier.Long.Require(t)
	held := func(others bool, capacity uint8, r Rules) Copy {
		return Copy{Batches: 2, Others: others, Hold: true, Room: capacity, Rules: r}
	}
	restarts, dies := held(false, 3, Rules{NoBoot: true}), held(false, 3, Rules{NoAssignmentEpoch: true})
	restarts.Restart, dies.Crash = true, true
	testCopy(t, []copyCase{
		{"nothing is held", held(true, 3, Rules{HoldNothing: true}), []Fault{Parity}},
		{"held batches before the fill", held(true, 3, Rules{FillLast: true}), []Fault{Parity}},
		{"what does not fit is left out", held(true, 0, Rules{OverflowGoesOn: true}), []Fault{Parity}},
		{"a dump of an earlier fence", held(true, 0, Rules{AnyDump: true}), []Fault{Parity}},
		{"a report before all is acked", held(false, 3, Rules{ReportUnacked: true}), []Fault{Under}},
		{"and counted late", held(false, 3, Rules{ReportUnacked: true, CountedLate: true}), []Fault{Under}},
		{"the source serves on", held(false, 3, Rules{ServeOn: true}), []Fault{Under}},
		{"the source is left at the commit", held(false, 3, Rules{StopAtCommit: true}), []Fault{Under}},
		{"no boot id", restarts, []Fault{Under}},
		{"no tenure", dies, []Fault{Over, Under}},
	})
}
