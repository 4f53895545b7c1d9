package bench_test

import (
	"encoding/json"
	"maps"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench/clusterbench"
	"github.com/kvcluster/kvcluster/chaos/bench/cpuprofile"
	"github.com/kvcluster/kvcluster/chaos/testtier"
)

// partsSum adds up all parts.
func partsSum(s *clusterbench.Size) (sum float64) {
	for _, name := range slices.Sorted(maps.Keys(s.Parts)) {
		sum += s.Parts[name]
	}
	return sum
}

// TestClusterInItsShortForm measures two node processes on little work. The benchmark verifies blocks
// and scores itself, so the test checks that the figures are consistent.
func TestClusterInItsShortForm(t *testing.T) {
	testtier.Long.Require(t)
	bin := buildCommand(t)
	r, err := clusterbench.Measure(t.Context(), clusterbench.Config{Command: []string{bin}, Nodes: []int{2}, Repeat: 1, Blocks: 60_000, Workers: 8, Rate: 200_000, Settle: time.Millisecond})
	if err != nil {
		t.Fatal(err)
	}
	if r.Stored < 50_000 || r.Held == 0 || r.Held != r.Stored-r.Removed || r.Batches == 0 || r.Queries == 0 || r.Answers == 0 || r.FirstIDs < 20 {
		t.Errorf("work: %+v", r)
	}
	if len(r.Sizes) != 1 {
		t.Fatalf("%d sizes", len(r.Sizes))
	}
	for _, s := range r.Sizes {
		f := func(key string) float64 { return s.Figures[key].Median }
		if !(f("cpu.write") > 0 && f("cpu.query") > 0 && f("seconds") > 0) {
			t.Errorf("%d nodes: %v", s.Nodes, s.Figures)
		}
		queries := f("cpu.query") * float64(r.Queries) / float64(r.Stored+r.Removed)
		if math.Abs(f("cpu.total")-f("cpu.write")-queries) > 0.01*f("cpu.total") {
			t.Errorf("%d nodes: %g s in all, %g of writes and %g of queries", s.Nodes, f("cpu.total"), f("cpu.write"), queries)
		}
		if sum := partsSum(&s); s.Samples > 0 && math.Abs(sum-f("cpu.total")) > 1e-6 {
			t.Errorf("%d nodes: the parts come to %g s of %g: %v", s.Nodes, sum, f("cpu.total"), s.Parts)
		}
		if most := f("balance.held"); most < 1 || most > float64(s.Nodes) {
			t.Errorf("%d nodes: balance %g", s.Nodes, most)
		}
	}
	two := r.Sizes[0].Figures
	// Each node reads about half of the engines and owns about half of the partitions.
	if x := two["wire.forwarded"].Median; x < 0.1 || x > 0.9 {
		t.Errorf("%g of the stored blocks went to the other node, want about a half", x)
	}
	// A stored block is two hashes on the wire, unless its session has carried it before. The other
	// bytes are headers and removals.
	hashes := 16 * (1 - two["wire.known"].Median/100)
	if x := two["wire.frame"].Median; x < hashes || x > 64 || two["wire.link"].Median < x {
		t.Errorf("%g bytes of frames and %g of links for a stored block", x, two["wire.link"].Median)
	}
	checkClusterOutput(t, r)
}

func checkClusterOutput(t *testing.T, r *clusterbench.Report) {
	t.Helper()
	var out strings.Builder
	if err := r.Print(&out); err != nil {
		t.Fatal(err)
	}
	for _, want := range append([]string{"first ids", "balance", "translate", "bytes of frames", r.Host.CPU}, cpuprofile.PartNames()...) {
		if !strings.Contains(out.String(), want) {
			t.Errorf("the table does not say %q:\n%s", want, out.String())
		}
	}
	raw, err := json.Marshal(r)
	if err != nil {
		t.Fatal(err)
	}
	var back clusterbench.Report
	if err := json.Unmarshal(raw, &back); err != nil || back.Sizes[0].Figures["cpu.total"].Median != r.Sizes[0].Figures["cpu.total"].Median {
		t.Errorf("JSON does not come back: %v", err)
	}
}
