package server

import (
	"bytes"
	"fmt"
	"maps"
	"testing"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/tree"
)

// A Searcher without Score gives the same responses, but no prefixes.
func TestAReleasedSearcherGivesTheSameScores(t *testing.T) {
	for _, kind := range fleetKinds {
		f := newFleet(t, kind, 20)
		released := *f
		released.newSearcher = func() Searcher { return struct{ Searcher }{f.NewSearcher()} }
		current, adapted := f.router(t), released.router(t)
		for _, form := range queryForms {
			got := f.query(t, adapted, form).response(t)
			form.fields = maps.Clone(form.fields)
			delete(form.fields, "prefixes")
			if want := f.query(t, current, form).response(t); !bytes.Equal(got, want) {
				t.Errorf("%s, %s: %q, want %q", kind.name, form.name, got, want)
			}
		}
	}
}

// withoutSlot0 overrides the methods for rows, as a wrapper from before the sets does.
type withoutSlot0 struct{ *tree.Reader }

func (r withoutSlot0) MatchDetails(q indexer.Query, want indexer.Details, out *indexer.Result) {
	r.Reader.MatchDetails(q, want, out)
	out.Keep(func(slot indexer.Slot) bool { return slot != 0 })
}

// concreteSearcher stands for search.Searcher.
type concreteSearcher struct{ SetSearcher }

func (s *concreteSearcher) SetsReceiver() any { return s }

type searcherWithoutSlot0 struct{ *concreteSearcher }

func (s searcherWithoutSlot0) Score(reads []indexer.Read, out []indexer.Result) {
	s.concreteSearcher.Score(reads, out)
	for i := range out {
		out[i].Keep(func(slot indexer.Slot) bool { return slot != 0 })
	}
}

func TestWrappersOfConcreteTypesKeepTheirOverrides(t *testing.T) {
	for _, kind := range fleetKinds {
		f := newFleet(t, kind, 70)
		wrappers := map[string]func() Searcher{
			"reader": func() Searcher {
				return NewLocalSearcher(withoutSlot0{f.index.NewReader().(*tree.Reader)}, func() uint64 { return f.view.Index })
			},
			"searcher": func() Searcher { return searcherWithoutSlot0{&concreteSearcher{f.NewSearcher().(SetSearcher)}} },
		}
		got := map[[2]string][]byte{}
		for name, newSearcher := range wrappers {
			wrapped := *f
			wrapped.newSearcher = newSearcher
			r := wrapped.router(t)
			for _, form := range queryForms {
				got[[2]string{name, form.name}] = bytes.Clone(f.query(t, r, form).response(t))
			}
		}

		f.clear(t, 0)
		r := f.router(t)
		for _, form := range queryForms {
			want := f.query(t, r, form).response(t)
			for name := range wrappers {
				// The wrapped searcher has applied top_k before it removes the slot.
				if selected := name == "searcher" && form.name == "top_k"; !selected && !bytes.Equal(got[[2]string{name, form.name}], want) {
					t.Errorf("%s, %s: the %s's override is not in effect", kind.name, form.name, name)
				}
			}
		}
	}
}

func (f *fleet) clear(t *testing.T, slot indexer.Slot) {
	var b indexer.FrameBuilder
	b.Reset(f.frame(f.view.Groups()[0].ID, slot).Header())
	b.Clear(indexer.AllTiers)
	w := f.index.NewWriter()
	defer w.Close()
	if err := w.Write(b.Frame()); err != nil {
		t.Fatal(err)
	}
}

func TestSetSearchersAreNotReadInRows(t *testing.T) {
	local := newFleet(t, fleetKind{}, 1).NewSearcher()
	defer local.Close()
	for _, s := range []Searcher{local, &concreteSearcher{local.(SetSearcher)}} {
		if Searcher(setSearcher(s)) != s {
			t.Errorf("%T is adapted", s)
		}
	}
	if r := local.(*localSearcher).SetReader; fmt.Sprintf("%T", r) != "*tree.Reader" {
		t.Errorf("%T is adapted", r)
	}
}
