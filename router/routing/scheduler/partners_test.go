package scheduler

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/router/routing/engineapi"
	"github.com/kvcluster/kvcluster/router/routing/policy"
	"github.com/kvcluster/kvcluster/router/routing/request"
)

// pullingFleet returns ranks that can pull from each other, as a new fleet lists them.
func pullingFleet(states []rank, weights *engineapi.Weights) (targets []*Target) {
	for i := range states {
		peer := &Peer{Source: request.Source{Host: fmt.Sprint("engine-", i), Port: 1}, Path: "/models/m", Weights: weights}
		targets = append(targets, &Target{state: &states[i], ID: policy.RankID(peer.Source.Host, 0), Index: int32(i), Model: "m", Peer: peer})
	}
	return targets
}

func sampleWeights(t testing.TB) *engineapi.Weights {
	engine := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, `{"choices":[{"logprobs":{"top_logprobs":[{"a":-1}]}}]}`)
	}))
	defer engine.Close()
	address, _ := url.Parse(engine.URL)
	weights, err := engineapi.Engine{URL: address, Transport: engine.Client().Transport}.SampleWeights(t.Context(), "m")
	if err != nil {
		t.Fatal(err)
	}
	return weights
}

func (s *Scheduler) relink(targets []*Target) {
	s.link(targets)
	s.targets = targets
}

func connectAll(targets []*Target) {
	for _, t := range targets {
		for _, p := range t.Peer.partners {
			p.Pair.Connect(0)
		}
	}
}

// BenchmarkPulls measures a change of the fleet, and the offers for a prompt of which one rank holds more than all others.
func BenchmarkPulls(b *testing.B) {
	for _, ranks := range []int{50, 10_000} {
		s, states, weights := New(Config{}), make([]rank, ranks), sampleWeights(b)
		s.relink(pullingFleet(states, weights))
		connectAll(s.targets)
		b.Run(fmt.Sprint("change/ranks=", ranks), func(b *testing.B) {
			for b.Loop() {
				s.relink(pullingFleet(states, weights))
			}
		})
		b.Run(fmt.Sprint("offers/ranks=", ranks), func(b *testing.B) {
			held := slices.Repeat([]policy.Holding{{Longest: 2000, Host: 2000}}, ranks)
			held[7] = policy.Holding{Longest: 30_000, Host: 30_000}
			r := &Request{Prompt: &policy.Prompt{Tokens: 32_000}, Holdings: func(dst []policy.Holding) []policy.Holding { return append(dst[:0], held...) }}
			for b.Loop() {
				s.list.build(r, s.targets, time.Second)
			}
		})
	}
}

// The sections of a ring may only spare the search where it would find nothing.
func TestOffersAreThoseOfAFullSearch(t *testing.T) {
	weights := sampleWeights(t)
	for ranks := 1; ranks <= 100; ranks++ {
		s := New(Config{})
		s.relink(pullingFleet(make([]rank, ranks), weights))
		connectAll(s.targets)
		for holder := range ranks {
			held := make([]policy.Holding, ranks)
			held[holder] = policy.Holding{Longest: 30_000, Host: 30_000}
			s.list.build(&Request{Prompt: &policy.Prompt{Tokens: 32_000}, Holdings: func([]policy.Holding) []policy.Holding { return held }}, s.targets, time.Second)
			offers := 0
			for _, target := range s.targets {
				if s.list.offer(time.Second, target).To > 0 {
					offers++
				}
			}
			if want := min(2*PartnersPerSide, ranks-1); offers != want {
				t.Fatalf("%d of %d ranks have an offer from rank %d, want %d", offers, ranks, holder, want)
			}
		}
	}
}

func TestPairsLastUntilOneOfTheirRanksChanges(t *testing.T) {
	s, states, weights := New(Config{}), make([]rank, 40), sampleWeights(t)
	before := pullingFleet(states, weights)
	s.relink(before)
	connectAll(before)
	const moved, left = 3, 39
	after := pullingFleet(states[:left], weights)
	after[moved].Peer.Source.Port++
	s.relink(after)
	for _, target := range before {
		for j, source := range target.Peer.sources {
			pair := target.Peer.partners[j].Pair
			lasts := !slices.ContainsFunc([]int32{target.Index, source.Index}, func(i int32) bool { return i == moved || i == left })
			if pair.Works(time.Second) != lasts || lasts && pairOf(after[target.Index], after[source.Index]) != pair {
				t.Errorf("the pair of %d and %d should last: %v", target.Index, source.Index, lasts)
			}
		}
	}
}
