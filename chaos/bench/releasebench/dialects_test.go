package releasebench

import (
	"errors"
	"math"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/compare"
	"github.com/kvcluster/kvcluster/chaos/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/router/api"
)

func TestWrongResponsesAreRejected(t *testing.T) {
	own := pacedfleet.Holding{Tiers: api.Tiers{GPU: 32, CPU: 48, Disk: 48}}
	others := pacedfleet.Holding{Tiers: api.Tiers{GPU: 16, CPU: 16, Disk: 16}}
	c := &pacedfleet.Case{Worker: "1", Own: own, Others: others}
	d := &dialect{topK: true}
	if err := d.check(holdings{"1": own, "2": others}, c, 2); err != nil {
		t.Fatal(err)
	}
	for name, found := range map[string]holdings{
		"an empty index":      {},
		"a missing worker":    {"1": own},
		"no best worker":      {"2": others, "3": others},
		"a score too low":     {"1": others, "2": others},
		"another is too high": {"1": own, "2": own},
	} {
		if err := d.check(found, c, 2); !errors.Is(err, bench.ErrWrongAnswers) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestThePlainCostIsScaledToTheResponse(t *testing.T) {
	plain := map[string]*arm{
		top:     {runs: []run{{cpu: 125, bytes: 1000}}},
		allJSON: {runs: []run{{cpu: 250, bytes: 101_000}}},
	}
	ours := []run{{bytes: 301_000}}
	if got := plainRuns(plain, allJSON, ours)[0].cpu; math.Abs(got-500) > 1e-9 {
		t.Errorf("all workers: %v", got)
	}
	if got := plainRuns(plain, top, ours)[0].cpu; got != 125 {
		t.Errorf("top_k: %v", got)
	}
}

func TestInvalidSelectionsAreRefused(t *testing.T) {
	for _, c := range []Config{
		{Config: compare.Config{Only: []string{"query1"}}},
		{Models: Models{Kinds: []string{"plain"}}},
		{Models: Models{Dialects: []string{"xml"}}},
		{Models: Models{Nodes: []int{0}}},
		{Models: Models{Workers: []int{200, -1}}},
		{Models: Models{Capacity: 100}},
		{Models: Models{Window: -time.Second}},
	} {
		c.Repeat = 1
		if c.Only == nil {
			c.Only = []string{modelsRow}
		}
		if _, err := Measure(t.Context(), c); !errors.Is(err, bench.ErrJob) {
			t.Errorf("%+v: %v", c, err)
		}
	}
}
