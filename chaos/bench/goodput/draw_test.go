package goodput

import (
	"cmp"
	"errors"
	"log/slog"
	"slices"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/mock/enginemodel"
	"github.com/kvcluster/kvcluster/chaos/testtier"
)

// overRivals returns kvcluster's goodput on a drawn workload over the best of least requests,
// session affinity and its own policy without assumptions. Odd seeds run three routers.
// One sequence of arrivals can be off by 15 %, so every goodput is the mean of three.
// It reports false if no load overloads the fleet.
func overRivals(t *testing.T, seed uint64, edits ...func(*Workload)) (ratio float64, ok bool) {
	t.Helper()
	w := DrawWorkload(seed)
	for _, edit := range edits {
		edit(&w)
	}
	report, err := Run(t.Context(), Config{
		Workloads: []Workload{w},
		Policies:  []Policy{Kvcluster, Exact, Affinity, LeastRequests},
		Replicas:  []int{1 + 2*int(seed%2)},
		Scales:    []float64{1},
		Seeds:     []uint64{1, 2, 3},
		Targets:   Targets{time.Second, 4},
		Parallel:  1,
		Log:       slog.New(slog.DiscardHandler),
	})
	if errors.Is(err, errTooLight) {
		t.Log(err)
		return 0, false
	}
	if err != nil {
		t.Fatal(err)
	}
	results := report[0].Results
	best := slices.MaxFunc(results[1:], func(a, b Result) int { return cmp.Compare(a.goodput(), b.goodput()) })
	if best.goodput() == 0 {
		t.Fatalf("%s: no rival meets the targets at any load", report[0].Workload)
	}
	ratio = results[0].goodput() / best.goodput()
	t.Logf("%.4f of %s with %s", ratio, best.Policy, report[0].Workload)
	return ratio, true
}

// The seed draws many users under one session ID, on engines with a silent tier.
func TestSharedSessionIDCostsNoGoodput(t *testing.T) {
	if ratio, _ := overRivals(t, 12); ratio < minGoodputRatio {
		t.Errorf("goodput is %.3f times the best rival's", ratio)
	}
}

// The seed draws engines that each have a slot for every adapter.
func TestAdaptersThatFitEverywhereCostNoGoodput(t *testing.T) {
	for _, hidden := range []bool{false, true} {
		if ratio, _ := overRivals(t, 5_270_074, func(w *Workload) { w.HidesSlots = hidden }); ratio < minGoodputRatio {
			t.Errorf("slots hidden %v: goodput is %.3f times the best rival's", hidden, ratio)
		}
	}
}

// computed returns the prompt tokens that the engines compute behind one router. It shows a loss
// that the noise of goodput hides.
func computed(w Workload, p Policy, load float64) float64 {
	b := bench{Config: Config{Seeds: []uint64{1}}, workload: w, scripts: []*script{w.script(1)}, scale: 1}
	o := b.simulate(Result{Policy: p, Replicas: 1}, 0, load, 1)
	return float64(o.prompt - o.cached)
}

func TestAssumedHitsAddNoWorkOnDrawnWorkloads(t *testing.T) {
	for seed := uint64(1); seed <= 8; seed++ {
		w := DrawWorkload(seed)
		if ratio := computed(w, Kvcluster, w.guess) / computed(w, Exact, w.guess); ratio > 1.05 {
			t.Errorf("%s: assumed hits make engines compute %.3f times as many tokens", w.Name, ratio)
		}
	}
}

// evictedChats returns chats about shared documents, on caches that turn over between two turns.
func evictedChats(document, opening int) Workload {
	h := enginemodel.Dense()
	h.KVTokens = 150_000
	w := Workload{Fleet: slices.Repeat([]enginemodel.Hardware{h}, 4), Streamed: 1}
	w.setMix([]traffic{{weight: 1, prefixes: 40, shared: document, opening: opening, growth: 100, output: 60, turns: 6, think: 40_000}})
	return w
}

func TestEvictedChatsReuseTheirDocumentsElsewhere(t *testing.T) {
	w := evictedChats(20_000, 300)
	if ratio := computed(w, Kvcluster, 0.5) / computed(w, Exact, 0.5); ratio > 1.1 {
		t.Errorf("assumed hits make engines compute %.3f times as many tokens", ratio)
	}
}

// Another rank often announces a chat's document. Only a silent tier makes it right to stay.
func TestChatsFindTheirHitsAlthoughEnginesStateNone(t *testing.T) {
	stated := evictedChats(8000, 8000)
	for _, stated.HostTokens = range []int{0, 1_500_000} {
		for _, stated.Streamed = range []float64{0, 1} {
			hidden := stated
			hidden.HidesHits = true
			ratio := computed(hidden, Kvcluster, 0.5) / computed(stated, Kvcluster, 0.5)
			t.Logf("host tier of %d tokens, share %g streamed: %.3f times as many computed tokens", stated.HostTokens, stated.Streamed, ratio)
			if ratio > 1.03 {
				t.Fail()
			}
		}
	}
}

// The policy was not tuned on these seeds.
func TestDrawnWorkloads(t *testing.T) {
	const firstSeed, floor = 45_066_001, 0.85
	workloads := testtier.Long.Size(1, 100)
	measured := 0
	behind := 0
	for seed := uint64(firstSeed); measured < workloads; seed++ {
		if seed == firstSeed+2*uint64(workloads) {
			t.Fatal("most workloads are too light for their fleet")
		}
		ratio, ok := overRivals(t, seed)
		if !ok {
			continue
		}
		measured++
		if ratio < minGoodputRatio {
			behind++
		}
		if ratio < floor {
			t.Errorf("seed %d: goodput is %.3f times the best rival's", seed, ratio)
		}
	}
	if behind > workloads/20 {
		t.Errorf("%d of %d workloads are below %g", behind, workloads, minGoodputRatio)
	}
}
