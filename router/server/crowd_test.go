package server

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/tree"
	"github.com/kvcluster/kvcluster/router/server/internal/query"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// drawnFleet is a fleet in which most ranks hold the same blocks. Churn has scattered its slots.
type drawnFleet struct {
	*fleet
	rng     *rand.Rand
	usual   uint64 // the seed of the usual holdings
	unusual int    // percent of the ranks
}

func drawFleet(t *testing.T, seed uint64, workers int) *drawnFleet {
	rng := rand.New(rand.NewPCG(seed, 11))
	kind := fleetKind{lookahead: rng.IntN(4) == 0}
	kind.traits = catalog.Traits{Hybrid: rng.IntN(2) == 0, Chunk: 4 * rng.Uint32N(2), MinLoad: 3 * rng.Uint32N(2)}
	index, err := tree.Open(tree.Config{Lanes: 1 + rng.IntN(2)})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = index.Close() })
	f := &drawnFleet{rng: rng, usual: rng.Uint64(), unusual: []int{0, 3, 30, 70}[rng.IntN(4)]}
	f.fleet = &fleet{quietCluster: newQuietCluster(t, workers), kind: kind, index: index}
	f.newSearcher = func() Searcher {
		return NewLocalSearcher(index.NewReader(), func() uint64 { return f.view.Index })
	}
	group := f.view.Groups()[0].ID
	if kind.traits != (catalog.Traits{}) {
		if err := f.catalog.Learn(f.next(), group, kind.traits); err != nil {
			t.Fatal(err)
		}
	}
	f.bigram[group] = kind.lookahead
	f.makePrompt()
	return f
}

func (f *drawnFleet) next() uint64 {
	f.fakeCluster.index++
	return f.fakeCluster.index
}

// churn removes some workers, adds others, and gives ranks new blocks.
func (f *drawnFleet) churn(t *testing.T) {
	for _, w := range f.catalog.View().Workers()[1:] {
		if f.rng.IntN(3) > 0 {
			continue
		}
		retired, err := f.catalog.Unregister(f.next(), catalog.Unregistration{Worker: w.Name, Model: "m"})
		if err != nil {
			t.Fatal(err)
		}
		for _, slot := range retired[:f.rng.IntN(len(retired)+1)] { // the others keep their blocks
			f.catalog.Purged(f.next(), slot)
		}
	}
	ranks := 1 + f.rng.Uint32N(2)
	for range 40 + f.rng.IntN(200) {
		r := catalog.Registration{Worker: fmt.Sprint("w", f.rng.Uint64()), Group: f.view.Groups()[0].Key, BlockSize: fleetBlockSize}
		for r.Rank = range ranks {
			r.Endpoint = fmt.Sprintf("tcp://%s:%d", r.Worker, 1+r.Rank)
			if err := f.catalog.Register(f.next(), r); err != nil {
				t.Fatal(err)
			}
		}
	}
	f.view = f.catalog.View()
	w := f.index.NewWriter()
	defer w.Close()
	for _, worker := range f.view.Workers() {
		for _, rank := range worker.Ranks {
			seed := f.usual
			if f.rng.IntN(100) < f.unusual {
				seed = f.rng.Uint64()
			}
			if err := w.Write(f.holdings(worker.Group.ID, rank.Slot, seed)); err != nil {
				t.Fatal(err)
			}
		}
	}
}

// holdings replaces a slot's blocks by a prefix of the prompt, in random tiers of either tree or both.
func (f *drawnFleet) holdings(group, slot uint32, seed uint64) indexer.Frame {
	rng := rand.New(rand.NewPCG(seed, 12))
	var b indexer.FrameBuilder
	partition := indexer.PartitionID(f.layout.Partition(group, f.locals[0]))
	b.Reset(indexer.Header{Group: indexer.GroupID(group), Partition: partition, Slot: indexer.Slot(slot)})
	b.Clear(indexer.AllTiers)
	anchors := []uint64{0}
	if f.kind.traits.Hybrid {
		anchors = [][]uint64{{indexer.HybridAnchor}, {indexer.HybridAnchor}, {0}, {0, indexer.HybridAnchor}}[rng.IntN(4)]
	}
	for i, anchor := range anchors {
		run := indexer.Run(i)
		n := 2 + rng.IntN(30)
		locals, engines := b.Store(indexer.Device, run, 0, indexer.Parent{Anchor: anchor}, n)
		copy(locals, f.locals)
		copy(engines, f.locals)
		for tier := indexer.Host; tier < indexer.NumTiers; tier++ {
			if from := rng.IntN(2) * rng.IntN(n); rng.IntN(4) > 0 {
				b.Claim(tier, indexer.MakeRange(run, from, 1+rng.IntN(n-from)))
			}
		}
		if from := rng.IntN(n); rng.IntN(2) == 0 {
			b.Drop(indexer.Device, indexer.MakeRange(run, from, 1+rng.IntN(n-from)))
		}
	}
	return b.Frame()
}

// setSome gives a condition to a random share of the workers.
func (f *drawnFleet) setSome(t *testing.T, percent int, condition catalog.Condition) {
	f.setCondition(t, slices.DeleteFunc(slices.Clone(f.view.Workers()), func(catalog.Worker) bool { return f.rng.IntN(100) >= percent }), condition)
	f.fakeCluster.index = f.view.Index
}

// limited returns a form with a random top_k or random candidates.
func (f *drawnFleet) limited(form queryForm) queryForm {
	form.fields = maps.Clone(form.fields)
	if f.rng.IntN(2) == 0 {
		form.fields["top_k"] = 1 + f.rng.IntN(1<<f.rng.IntN(9))
		return form
	}
	candidates := []string{"unknown"}
	share := f.rng.IntN(100)
	for _, w := range f.view.Workers() {
		if f.rng.IntN(100) < share {
			candidates = append(candidates, w.Name)
		}
	}
	form.fields["candidates"] = candidates
	return form
}

// digest returns a hash of the responses to all forms, without the field that release 1.0 lacks.
func (f *drawnFleet) digest(t *testing.T, r *Router, forms []queryForm) string {
	hash := sha256.New()
	for _, form := range forms {
		hash.Write(withoutDoubts(t, f.query(t, r, form).response(t)))
		hash.Write(withoutDoubts(t, f.query(t, r, f.limited(form)).response(t)))
	}
	return fmt.Sprintf("%x", hash.Sum(nil)[:4])
}

// Release 1.0 made a row for each rank. This file, run in its source tree, printed the digests in testdata.
func TestDrawnFleetsGetTheResponsesOfTheRowPath(t *testing.T) {
	// Text names only the first few ranks that are behind, in no particular order.
	compact := slices.DeleteFunc(slices.Clone(queryForms), func(form queryForm) bool { return form.accept == "" })
	recorded, err := os.ReadFile("testdata/drawn-fleets.txt")
	if err != nil {
		t.Fatal(err)
	}
	for seed, want := range strings.Split(strings.TrimSpace(string(recorded)), "\n") {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			f := drawFleet(t, uint64(seed), 1)
			r := f.router(t)
			var digests []string
			for range 2 {
				f.churn(t)
				digests = append(digests, f.digest(t, r, queryForms))
				f.setSome(t, 10, catalog.Dead)
				digests = append(digests, f.digest(t, r, queryForms))
				f.setSome(t, 1+f.rng.IntN(50), catalog.Gap)
				digests = append(digests, f.digest(t, r, compact))
				f.setSome(t, 100, catalog.Current)
			}
			if got := strings.Join(digests, " "); got != want {
				t.Errorf("got %s, want %s", got, want)
			}
		})
	}
}

// An extent is one step in writing a compact response, and only the ranks outside the common ones were credited singly.
func TestStepsOfAQueryFollowItsDistinctScores(t *testing.T) {
	const unusual = 5
	crowds := 0
	for seed := range uint64(12) {
		f := drawFleet(t, seed, 2000)
		f.unusual = 0
		f.churn(t)
		f.setSome(t, 50, catalog.Gap)
		w := f.index.NewWriter()
		for i, worker := range f.view.Workers()[:unusual] {
			if err := w.Write(f.holdings(worker.Group.ID, worker.Ranks[0].Slot, uint64(i))); err != nil {
				t.Fatal(err)
			}
		}
		w.Close()

		pool := f.router(t).pool
		s := pool.Acquire(nil)
		q := query.Query{Prompt: query.Prompt{Kind: query.LocalHashes, Hashes: f.locals}}
		found := s.Score(f.view.Groups()[0], &q, indexer.OwnPrefixes, nil)
		steps, ranks := 0, 0
		for first, end := range found.Extents {
			steps++
			ranks += int(end - first)
		}
		pool.Release(s)
		if steps > ranks/64+1+2*unusual {
			t.Errorf("seed %d: %d steps for %d ranks", seed, steps, ranks)
		}
		if ranks > 1000 {
			crowds++
		}
	}
	if crowds < 6 {
		t.Errorf("most ranks had a score in only %d fleets", crowds)
	}
}

// A model with several system prompts has no prompt that most of its workers hold.
func TestAMinorityOfEqualHoldersIsCreditedTogether(t *testing.T) {
	const workers = 300
	for _, kind := range fleetKinds {
		f := newFleet(t, kind, workers)
		for slot := range indexer.Slot(workers) {
			if slot%4 != 0 { // the others have equal blocks
				f.clear(t, slot)
			}
		}
		pool := f.router(t).pool
		s := pool.Acquire(nil)
		q := query.Query{Prompt: query.Prompt{Kind: query.LocalHashes, Hashes: f.locals}}
		found := s.Score(f.view.Groups()[0], &q, indexer.AllDetails, nil)
		together := 0
		for w := range found.Holders {
			if found.Alike(w, w) {
				together++
			}
		}
		pool.Release(s)
		if together != workers/4 {
			t.Errorf("%s: %d of %d holders were credited together", kind.name, together, workers/4)
		}
	}
}
