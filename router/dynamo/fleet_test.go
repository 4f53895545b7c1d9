package dynamo

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"reflect"
	"testing"

	"github.com/kvcluster/kvcluster/router/dynamo/registry"
)

func randomRecord(random *rand.Rand) (registry.Key, *registry.Record) {
	component, worker, publisher := fmt.Sprint(random.IntN(2)), random.Uint64N(8), random.Uint64N(24)
	r, kind := card(component, worker), random.IntN(5)
	name := r.Key()
	r.Card.Name, r.Card.BlockSize = fmt.Sprint(random.IntN(3)), 1+random.Uint32N(2)
	r.Card.Runtime.Data.Speculation = []registry.Speculation{"", "eagle"}[random.IntN(2)]
	switch kind {
	case 0, 1:
		r, name = rank(component, worker, 2+random.Uint32N(2), publisher)[kind], fmt.Sprint(component, publisher)
		r.Transport.Config.Endpoint = fmt.Sprint(random.Int())
	case 2:
		r.Adapter = "lora"
	case 3:
		r.Type, r.Endpoint = registry.Endpoint, registry.PresenceEndpoint
	}
	if random.IntN(3) == 0 {
		r = nil
	}
	return registry.Key{Bucket: fmt.Sprint(kind), Name: name}, r
}

func TestSurveyOfChangesEqualsSurveyOfAll(t *testing.T) {
	random, serves := rand.New(rand.NewPCG(1, 1)), environment().Serves
	s, all := newSurveyor(4, serves), map[registry.Key]registry.Change{}
	last, arrived := s.next(registry.Snapshot{}, nil), 0
	for step := range 1000 {
		key, r := randomRecord(random)
		f := s.next(registry.Snapshot{}, map[registry.Key]registry.Change{key: {Old: all[key].New, New: r}})
		all[key] = registry.Change{New: r}
		got, ranks := *f, rankSet(maps.Collect(f.allRanks))
		got.ranks = []*rankSet{&ranks}
		if want := newSurveyor(1, serves).next(registry.Snapshot{}, all); !reflect.DeepEqual(&got, want) {
			t.Fatalf("step %d: got %+v, want %+v", step, got, want)
		}
		for key, rank := range ranks {
			if f.rank(key) != rank {
				t.Fatalf("step %d: rank %v is not found", step, key)
			}
		}
		if arrivals, only := f.arrivalsSince(last); only {
			arrived += len(arrivals)
			maps.Insert(arrivals, last.allRanks)
			if !maps.Equal(arrivals, ranks) {
				t.Fatalf("step %d: the arrivals lead to %v, want %v", step, arrivals, ranks)
			}
		}
		last = f
	}
	if arrived == 0 {
		t.Error("no step was an arrival")
	}
}
