package goodput

import (
	"log/slog"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
)

// overRivals returns kvcluster's goodput on a drawn workload over the best of least requests,
// session affinity and its own policy without assumptions. Odd seeds run three routers.
// One sequence of arrivals can be off by 15 %, so a low ratio is replaced by that of three.
func overRivals(t *testing.T, seed uint64) float64 {
	t.Helper()
	if ratio := compare(t, seed, 1); ratio >= 0.97 {
		return ratio
	}
	return compare(t, seed, 1, 2, 3)
}

func compare(t *testing.T, seed uint64, arrivals ...uint64) float64 {
	t.Helper()
	report, err := Run(t.Context(), Config{
		Workloads: []Workload{DrawWorkload(seed)},
		Policies:  []Policy{Kvcluster, Exact, Affinity, LeastRequests},
		Replicas:  []int{1 + 2*int(seed%2)},
		Scales:    []float64{1},
		Seeds:     arrivals,
		Targets:   Targets{time.Second, 4},
		Parallel:  1,
		Log:       slog.New(slog.DiscardHandler),
	})
	if err != nil {
		t.Fatal(err)
	}
	results := report[0].Results
	best := 0.0
	for _, rival := range results[1:] {
		best = max(best, rival.goodput())
	}
	if best == 0 {
		t.Fatalf("%s: no rival meets the targets at any load", report[0].Workload)
	}
	ratio := results[0].goodput() / best
	t.Logf("%.3f with %s", ratio, report[0].Workload)
	return ratio
}

// Many users share a session ID in the first, and evicted chats share documents in the second.
func TestAssumptionsDoNoHarm(t *testing.T) {
	for _, seed := range []uint64{12, 66} {
		if ratio := overRivals(t, seed); ratio < minGoodputRatio {
			t.Errorf("seed %d: goodput is %.3f times the best rival's", seed, ratio)
		}
	}
}

// The policy was tuned on seeds below 1,000.
func TestDrawnWorkloads(t *testing.T) {
	const floor = 0.85
	workloads := testtier.Long.Size(1, 100)
	behind := 0
	for i := range workloads {
		seed := 1001 + uint64(i)
		ratio := overRivals(t, seed)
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
