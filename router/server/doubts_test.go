package server

import (
	"bytes"
	"encoding/json"
	"math/rand/v2"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// setDoubts reports doubts for the first rank of some workers, in one new view.
func (f *fleet) setDoubts(t testing.TB, workers []catalog.Worker, d catalog.Doubts) {
	for _, w := range workers {
		if err := f.catalog.SetDoubts(f.view.Index+1, w.Name, w.Ranks[0].Rank, w.Ranks[0].Incarnation, d); err != nil {
			t.Fatal(err)
		}
	}
	f.view = f.catalog.View()
}

var jsonDoubts = regexp.MustCompile(`,"doubts":\[("[a-z_",]*"|(,?\{[^{}]*\})*)\]`)

// withoutDoubts removes the fields "doubts" from a response in JSON or msgpack.
func withoutDoubts(t *testing.T, body []byte) []byte {
	head, rest, packed := bytes.Cut(body, []byte("\xa6doubts"))
	if !packed {
		return jsonDoubts.ReplaceAll(body, nil)
	}
	var doubts msgpack.RawMessage
	if err := msgpack.Unmarshal(rest, &doubts); err != nil {
		t.Fatal(err)
	}
	return slices.Concat([]byte{head[0] - 1}, head[1:], rest[len(doubts):])
}

// doubtsIn returns the reasons that a response gives for each of the fleet's workers.
func (f *fleet) doubtsIn(t *testing.T, form queryForm, body []byte) map[string][]string {
	got := map[string][]string{}
	var top struct {
		Doubts  []api.Doubt                          `json:"doubts"`
		Tenants map[string]struct{ Doubts []string } `json:"default"`
	}
	var err error
	switch {
	case form.accept != "":
		var scores *api.RankScores
		scores, err = api.ParseCompactScores(body, nil)
		for i := 0; err == nil && i < len(scores.Doubts); i++ {
			for p, rank := range scores.Table.Ranks {
				if scores.Doubts[i].Has(p) {
					got[string(rank.Instance)] = append(got[string(rank.Instance)], scores.Doubts[i].Reason)
				}
			}
		}
	case form.msgpack:
		d := msgpack.NewDecoder(bytes.NewReader(body))
		d.SetCustomStructTag("json")
		err = d.Decode(&top)
	default:
		err = json.Unmarshal(body, &top)
	}
	if err != nil {
		t.Fatalf("%s: %v", form.name, err)
	}
	for _, w := range f.view.Workers() {
		for _, d := range top.Doubts {
			if d.Concerns(w.Name) {
				got[w.Name] = append(got[w.Name], d.Reason)
			}
		}
		if reasons := top.Tenants[w.Name].Doubts; reasons != nil {
			got[w.Name] = reasons
		}
	}
	return got
}

// namedWithTopK returns the doubts that a response with top_k must name: those of its listed workers, and those that
// all workers have. It checks that the response counts the others.
func (f *fleet) namedWithTopK(t *testing.T, all map[string][]string, body []byte) map[string][]string {
	var scores api.Scores
	if err := json.Unmarshal(body, &scores); err != nil {
		t.Fatal(err)
	}
	workersWith := map[string]int{}
	for _, reasons := range all {
		for _, reason := range reasons {
			workersWith[reason]++
		}
	}
	named := map[string][]string{}
	for worker, reasons := range all {
		_, listed := scores.Instances[worker]
		for _, reason := range reasons {
			if listed || workersWith[reason] == len(f.view.Workers()) {
				named[worker] = append(named[worker], reason)
			}
		}
	}
	for _, d := range scores.Doubts {
		if d.All || len(d.Instances)+d.Omitted == workersWith[d.Reason] {
			delete(workersWith, d.Reason)
		}
	}
	if len(workersWith) > 0 {
		t.Errorf("the response does not count these doubts: %v", workersWith)
	}
	return named
}

func askingForDoubts(form queryForm) queryForm {
	if form.accept != "" {
		form.accept += api.CompactScoresDoubts
	}
	return form
}

func TestEveryDialectNamesTheWorkersInDoubt(t *testing.T) {
	f := newFleet(t, fleetKinds[0], 100)
	r := f.router(t)
	report := api.RouterReport{Name: "p", Kind: "proxy", Group: "default", Boot: 1, Ranks: 100}
	reportDoubts := func(engines ...api.EngineReport) {
		report.Number++
		report.Engines = engines
		if err := r.reports.Accept(&report); err != nil {
			t.Fatal(err)
		}
	}
	var uncommitted *catalog.Uncommitted
	rng := rand.New(rand.NewPCG(1, 2))
	reasons := []catalog.Doubts{0, catalog.DoubtMemoryLimit, catalog.DoubtNoRemovals | catalog.DoubtEventsLost}
	for round := range 30 {
		some := f.view.Workers()[rng.IntN(70):][:rng.IntN(30)]
		switch round % 5 {
		case 0:
			reportDoubts()
			uncommitted = nil
			f.setCondition(t, f.view.Workers(), catalog.Current)
			f.setDoubts(t, f.view.Workers(), reasons[round%3])
		case 1:
			f.setCondition(t, some, catalog.Dead)
		case 4:
			silent := f.view.Workers()[round].Name
			reportDoubts(api.EngineReport{Instance: silent, Doubt: api.DoubtSilentTier})
			uncommitted = &catalog.Uncommitted{ByWorker: map[string]catalog.Doubts{silent: catalog.DoubtSilentTier}}
		default:
			f.setDoubts(t, some, reasons[rng.IntN(3)])
		}
		want := map[string][]string{}
		for _, w := range f.view.Workers() {
			if d := uncommitted.Doubts(w.Group, &w.Ranks[0]); d != 0 {
				want[w.Name] = d.Names()
			}
		}
		for _, form := range queryForms {
			body := f.query(t, r, askingForDoubts(form)).response(t)
			want := want
			if form.fields["top_k"] != nil {
				want = f.namedWithTopK(t, want, body)
			}
			if got := f.doubtsIn(t, form, body); !reflect.DeepEqual(got, want) || bytes.Contains(body, []byte("partial")) {
				t.Fatalf("round %d, %s: got %v, want %v, and no partial response", round, form.name, got, want)
			}
		}
		for _, w := range r.describeWorkers(f.view, nil, nil) {
			var got []string
			for _, d := range w.Listeners["0"].Doubts {
				got = append(got, d.Reason)
			}
			if !slices.Equal(got, want[string(w.Instance)]) {
				t.Fatalf("round %d: /workers has %v for %s, want %v", round, got, w.Instance, want[string(w.Instance)])
			}
		}
	}
}

func TestDoubtsInTheResponse(t *testing.T) {
	f := newFleet(t, fleetKinds[0], 20)
	r := f.router(t)
	f.setDoubts(t, f.view.Workers(), catalog.DoubtNoRemovals)
	first := f.view.Workers()[0]
	f.setDoubts(t, []catalog.Worker{first}, catalog.DoubtNoRemovals|catalog.DoubtEventsLost)
	named := `"instances":[` + strconv.Quote(first.Name) + `]}`
	want := `"events_lost":{"ranks":1,` + named + `,"doubts":[{"reason":"events_lost","too_low":true,` + named +
		`,{"reason":"no_removals","too_high":true,"all":true}]}`
	if got := string(f.query(t, r, queryForms[0]).response(t)); !strings.HasSuffix(got, want) {
		t.Errorf("the response ends in %s, want %s", got[len(got)-len(want):], want)
	}
	// A client of release 1.1 could not skip them.
	if scores, err := api.ParseCompactScores(f.query(t, r, queryForms[1]).response(t), nil); err != nil || scores.Doubts != nil {
		t.Errorf("compact scores that were not asked for doubts: %+v, %v", scores, err)
	}
}

// overtakenSearcher lets the catalog change at the end of each read.
type overtakenSearcher struct {
	Searcher
	change func()
}

func (s overtakenSearcher) ScoreSets(reads []indexer.Read, out []indexer.Sets) {
	s.Searcher.ScoreSets(reads, out)
	s.change()
}

func TestDoubtThatEndsDuringTheReadIsNamed(t *testing.T) {
	f := newFleet(t, fleetKinds[0], 20)
	plain := f.newSearcher
	f.newSearcher = func() Searcher {
		return overtakenSearcher{plain(), func() { f.setDoubts(t, f.view.Workers(), 0) }}
	}
	f.setDoubts(t, f.view.Workers()[:1], catalog.DoubtMemoryLimit)
	query := f.query(t, f.router(t), queryForms[0])
	for i, want := range []int{1, 0} {
		if got := f.doubtsIn(t, queryForms[0], query.response(t)); len(got) != want {
			t.Errorf("response %d has the doubts %v, want %d", i, got, want)
		}
	}
}

func TestDoubtsCostNoAllocation(t *testing.T) {
	for _, form := range queryForms {
		f := newFleet(t, fleetKinds[0], 400)
		query := f.query(t, f.router(t), askingForDoubts(form))
		before := query.allocations(t)
		f.setDoubts(t, f.view.Workers()[1:], catalog.DoubtMissedStores)
		if n := query.allocations(t); n > before+4 { // Mooncake's JSON formats each set of reasons once
			t.Errorf("%s: %.0f allocations with doubts, and %.0f without", form.name, n, before)
		}
	}
}
