package server

import (
	"encoding/json"
	"log/slog"
	"maps"
	"reflect"
	"slices"
	"testing"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

func TestLimitedQueryNamesOnlyItsOwnWorkersInDoubt(t *testing.T) {
	f := newFleet(t, fleetKinds[0], 400)
	r := New(Config{}, f, slog.New(slog.DiscardHandler))
	defer r.Close()
	workers := f.view.Workers()
	f.setDoubts(t, workers[:200], catalog.DoubtMemoryLimit)
	doubted, exact := workers[7].Name, workers[300].Name

	for _, form := range queryForms {
		if form.accept != "" || form.fields["top_k"] != nil { // compact scores have a bit for each rank
			continue
		}
		form.fields = maps.Clone(form.fields)
		form.fields["candidates"] = []string{exact, doubted, doubted, "absent"}
		got := f.doubtsIn(t, form, f.query(t, r, form).response(t))
		if want := map[string][]string{doubted: {"memory_limit"}}; !reflect.DeepEqual(got, want) {
			t.Errorf("%s: %d workers are in doubt, want %v", form.name, len(got), want)
		}
	}

	doubtsWith := func(limits map[string]any) (listed []string, doubts []api.Doubt) {
		limits["model_name"] = "m"
		var scores api.Scores
		if err := json.Unmarshal(f.query(t, r, queryForm{fields: limits}).response(t), &scores); err != nil {
			t.Fatal(err)
		}
		return slices.Sorted(maps.Keys(scores.Instances)), scores.Doubts
	}
	if _, doubts := doubtsWith(map[string]any{"candidates": []string{exact}}); doubts != nil {
		t.Errorf("a candidate without a doubt gets %d", len(doubts))
	}

	// A worker whose score is too low may belong among the best, so the response counts those that top_k omits.
	listed, doubts := doubtsWith(map[string]any{"top_k": 8})
	named := slices.DeleteFunc(listed, func(name string) bool { return name >= workers[200].Name })
	want := []api.Doubt{{Reason: "memory_limit", TooLow: true, Instances: named, Omitted: 200 - len(named)}}
	if len(named) == 0 || !reflect.DeepEqual(doubts, want) {
		t.Errorf("top_k: got %+v, want %+v", doubts, want)
	}
	listed, doubts = doubtsWith(map[string]any{"top_k": 1, "candidates": []string{workers[1].Name, workers[2].Name, workers[3].Name}})
	want = []api.Doubt{{Reason: "memory_limit", TooLow: true, Instances: listed, Omitted: 2}}
	if !reflect.DeepEqual(doubts, want) {
		t.Errorf("top_k of candidates: got %+v, want %+v", doubts, want)
	}
}
