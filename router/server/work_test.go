package server

import (
	"maps"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/server/internal/query"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// countingSearcher counts the reads of a query. On a cluster, each is a round of requests.
type countingSearcher struct {
	Searcher
	calls map[string]int
}

func (s countingSearcher) ScoreSets(reads []indexer.Read, out []indexer.Sets) {
	s.calls["ScoreSets"]++
	s.Searcher.ScoreSets(reads, out)
}

func (s countingSearcher) AppendPath(dst []uint64, q indexer.SequenceQuery) []uint64 {
	s.calls["AppendPath"]++
	return s.Searcher.AppendPath(dst, q)
}

// countingReader counts the block-by-block walks of the index.
type countingReader struct {
	indexer.Reader
	calls map[string]int
}

func (r countingReader) Explain(q indexer.Query, slot indexer.Slot, dst []indexer.BlockState) []indexer.BlockState {
	r.calls["Explain"]++
	return r.Reader.Explain(q, slot, dst)
}

func TestEveryQueryReadsTheIndexOnce(t *testing.T) {
	for _, kind := range fleetKinds {
		f := newFleet(t, kind, 20)
		calls := map[string]int{}
		f.newSearcher = func() Searcher {
			reader := countingReader{f.index.NewReader(), calls}
			local := NewLocalSearcher(reader, func() uint64 { return f.view.Index })
			return countingSearcher{local, calls}
		}
		r := f.router(t)
		for _, form := range queryForms {
			clear(calls)
			matched := r.matches.Totals().MatchedBlocks
			f.query(t, r, form).run(t)
			if !maps.Equal(calls, map[string]int{"ScoreSets": 1}) {
				t.Errorf("%s, %s: calls %v, want one of ScoreSets", kind.name, form.name, calls)
			}
			if r.matches.Totals().MatchedBlocks == matched {
				t.Errorf("%s, %s: no worker holds the prompt", kind.name, form.name)
			}
		}
	}
}

func TestNoQueryAllocatesPerWorker(t *testing.T) {
	const workers = 400
	for _, kind := range fleetKinds {
		f := newFleet(t, kind, workers)
		r := f.router(t)
		for _, form := range queryForms {
			if n := f.query(t, r, form).allocations(t); n > workers/4 {
				t.Errorf("%s, %s: %.0f allocations for %d workers", kind.name, form.name, n, workers)
			}
		}
	}
}

// setCondition changes the condition of the first rank of some workers, in one new view.
func (f *fleet) setCondition(t testing.TB, workers []catalog.Worker, condition catalog.Condition) {
	for _, w := range workers {
		if err := f.catalog.SetCondition(f.view.Index+1, w.Name, w.Ranks[0].Rank, w.Ranks[0].Incarnation, condition); err != nil {
			t.Fatal(err)
		}
	}
	f.view = f.catalog.View()
}

func TestMarksAddLittleToAnyResponse(t *testing.T) {
	const workers = 400
	for _, form := range queryForms {
		f := newFleet(t, fleetKinds[0], workers)
		query := f.query(t, f.router(t), form)
		bytes, allocations := len(query.response(t)), query.allocations(t)
		f.setCondition(t, f.view.Workers(), catalog.Gap)
		marked := string(query.response(t))
		if readsText := form.accept == ""; strings.Contains(marked, " rank 0: ") != readsText {
			t.Errorf("%s: %.300q", form.name, marked)
		}
		withMarks := len(withoutDoubts(t, []byte(marked)))
		if withMarks > bytes+10_000+30*workers || len(marked) > withMarks+20*workers {
			t.Errorf("%s: %d bytes with marks and doubts, %d with marks, and %d without", form.name, len(marked), withMarks, bytes)
		}
		if n := query.allocations(t); n > allocations+workers/5 {
			t.Errorf("%s: %.0f allocations with marks, and %.0f without", form.name, n, allocations)
		}
	}
}

// A failover makes a view for each change of a condition.
func TestNewConditionsKeepTheRankTable(t *testing.T) {
	f := newFleet(t, fleetKinds[0], 100)
	r := f.router(t)
	rankTable := func() *api.RankTable {
		s := r.pool.Acquire(nil)
		defer r.pool.Release(s)
		s.Begin(t.Context(), nil, nil)
		return s.Score(f.view.Groups()[0], new(query.Query), 0, nil).Roster.Table()
	}
	table := rankTable()
	random := rand.New(rand.NewPCG(1, 1))
	conditions := []catalog.Condition{catalog.Current, catalog.Gap, catalog.Dead, catalog.Replaying, catalog.Unindexed}
	for range 40 {
		f.setCondition(t, f.view.Workers()[random.IntN(70):][:30], conditions[random.IntN(len(conditions))])
		form := queryForms[random.IntN(len(queryForms))]
		if got, want := f.query(t, r, form).response(t), f.query(t, f.router(t), form).response(t); string(got) != string(want) {
			t.Fatalf("%s: %q, but a new router responds with %q", form.name, got, want)
		}
		if rankTable() != table {
			t.Fatal("the table was built again")
		}
	}
}
