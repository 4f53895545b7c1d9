package plan

import (
	"os"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/cluster/state"
)

// Each case keeps streams from member b in another way, and lets the planner come to rest.
func TestDeficitNamesTheHold(t *testing.T) {
	page, err := os.ReadFile("../../docs/design/holds.md")
	if err != nil {
		t.Fatal(err)
	}
	for cause, hold := range map[string]func(*world, *Streams){
		"engines_unreachable": func(_ *world, s *Streams) { s.Unreachable = map[string]map[uint64]bool{"b": s.Movable} },
		"handover_failed":     func(_ *world, s *Streams) { s.Unsuitable = map[string]bool{"b": true} },
		"reduced":             func(_ *world, s *Streams) { s.Capacity = map[string]float64{"b": 0.5} },
		"streams_fixed":       func(_ *world, s *Streams) { s.Movable = nil },
		"streams_uneven":      func(w *world, s *Streams) { s.Rates[w.s.View().Catalog.Sources()[0].ID] = 1e8 },
		"quarantined": func(w *world, _ *Streams) {
			w.must(state.Command{RaiseProtocol: new(state.LatestProtocol), Boots: []uint64{1, 1, 1, 1}})
			w.must(state.Command{Quarantine: &state.SetQuarantine{Member: "b", Boot: 1, To: state.Quarantine{Cause: "cpu"}}})
		},
	} {
		w, s := measuredFleet(t, 64)
		hold(w, &s)
		w.balanceStreams(s)
		d := Deficits(Input{View: w.s.View(), Health: w.health, Streams: s})["b"]
		if d.Cause != cause || d.Passing || d.Streams != 16 {
			t.Errorf("want %s, got %+v", cause, d)
		}
		if !strings.Contains(string(page), "`"+cause+"`") {
			t.Errorf("holds.md lacks %s", cause)
		}
	}
}

func TestDeficitEndsWithTheMoves(t *testing.T) {
	for _, workers := range []int{4, 7, 64, 200} {
		w, s := measuredFleet(t, workers)
		if d := Deficits(Input{View: w.s.View(), Health: w.health, Streams: s})["b"]; d.Cause != CauseMoving || !d.Passing {
			t.Errorf("%d workers, before the moves: %+v", workers, d)
		}
		w.balanceStreams(s)
		for name, d := range Deficits(Input{View: w.s.View(), Health: w.health, Streams: s}) {
			if d != (Deficit{}) {
				t.Errorf("%d workers, %s at rest: %+v", workers, name, d)
			}
		}
	}
}
