package pacedfleet

import (
	"maps"
	"math"
	"slices"
	"testing"
)

func TestGatewayKeepsTheMixAndTheSessions(t *testing.T) {
	const requests, operations, turns = 600, 1000, 4
	f, err := Open(t.Context(), Config{Workers: 8, Capacity: 2048})
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	g := f.NewGateway(operations)
	var ids []uint32
	for n := range uint32(requests) {
		if n%turns == 0 {
			ids = []uint32{0}
		}
		ids = append(ids, 1+n)
		r := g.Resolve(ids)
		known := len(g.Tokens(r)) - 512
		if best := slices.Max(slices.Collect(maps.Values(g.Scores(r)))); n > 0 && best != known {
			t.Fatalf("request %d: the best worker holds %d tokens, want %d", n, best, known)
		}
		g.Serve(r)
		for range RequestBatches - 1 {
			g.Decode()
		}
	}
	if got := float64(f.Published().Operations+f.Workers*f.Capacity) / requests; math.Abs(got/operations-1) > 0.02 {
		t.Errorf("%.0f block operations per request, want %d", got, operations)
	}
	for i, w := range f.workers {
		if w.held > f.Capacity || w.held < f.Capacity/2 {
			t.Errorf("worker %d holds %d blocks", i, w.held)
		}
	}
}
