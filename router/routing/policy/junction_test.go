package policy

import (
	"math"
	"slices"
	"testing"
	"time"
)

// hybridFleet is a fleet whose engines keep checkpoints as vLLM does.
type hybridFleet struct {
	*fleet
	checkpoints [][][]uint32 // by engine: the prefixes at which it can resume
	noJunctions bool         // its engines keep checkpoints only at the ends of prompts
	hits        int
}

func newHybridFleet(engines int) *hybridFleet {
	return &hybridFleet{fleet: newFleet(engines), checkpoints: make([][][]uint32, engines)}
}

func (f *hybridFleet) serve(tokens []uint32) int {
	candidates := f.candidates(tokens)
	for e := range candidates {
		c := &candidates[e]
		held := c.Cached
		c.Cached = 0
		for _, prefix := range f.checkpoints[e] {
			if len(prefix) <= held && slices.Equal(prefix, tokens[:len(prefix)]) {
				c.Cached = max(c.Cached, len(prefix))
			}
		}
		if held > c.Cached {
			c.Junction = int32(held)
		}
	}
	scores := slices.Clone(candidates)
	b := f.Book(f.now, NewPrompt(tokens, 0), candidates)
	e := b.Index
	if scores[e].Cached > 0 {
		f.hits++
	}
	f.stored[e] = append(f.stored[e], tokens)
	f.checkpoints[e] = append(f.checkpoints[e], tokens[:len(tokens)/16*16])
	if !f.noJunctions {
		f.checkpoints[e] = append(f.checkpoints[e], tokens[:scores[e].Junction])
	}
	f.Finish(f.now, b)
	f.now += time.Minute
	return e
}

func TestRequestsAboutADocumentMeet(t *testing.T) {
	const documents, rounds = 12, 6
	f := newHybridFleet(8)
	var texts [][]uint32
	for range documents {
		texts = append(texts, f.extend(nil, 1024))
	}
	served := make([]int, 8)
	for range rounds {
		for _, text := range texts {
			served[f.serve(f.extend(text, 50))]++
		}
	}
	if f.hits != documents*(rounds-2) || slices.Min(served) == 0 {
		t.Errorf("%d hits; requests per engine: %v", f.hits, served)
	}
}

func TestAJunctionYieldsToAHitAndToLoad(t *testing.T) {
	f := newFleet(3)
	choose := func(cached int) int {
		b := f.Book(0, &Prompt{Tokens: 8200}, []Candidate{{Load: &f.loads[0], Cached: cached}, {Load: &f.loads[1], Junction: 8000}, {Load: &f.loads[2]}})
		f.Refund(b)
		return b.Index
	}
	if idle, beside := choose(0), choose(8000); idle != 1 || beside != 0 {
		t.Errorf("engine %d without a hit, and %d beside one", idle, beside)
	}
	f.Book(0, &Prompt{Tokens: 30_000, Streamed: true}, []Candidate{{Load: &f.loads[1]}})
	if choose(0) == 1 {
		t.Error("the request waits for a long prefill to create a checkpoint")
	}
}

func TestSharedPromptSpreadsOverHybridEngines(t *testing.T) {
	for _, c := range []struct{ heldEverywhere, noJunctions bool }{{false, false}, {true, false}, {false, true}, {true, true}} {
		f := newHybridFleet(4)
		f.noJunctions = c.noJunctions
		system := f.extend(nil, 12288)
		for e := 0; c.heldEverywhere && e < 4; e++ {
			f.stored[e] = append(f.stored[e], system)
		}
		served := make([]int, 4)
		for range 120 {
			served[f.serve(f.extend(system, 100))]++
		}
		if slices.Max(served) > 45 || !c.noJunctions && f.hits < 120-2*4 {
			t.Errorf("%+v: %d hits; requests per engine: %v", c, f.hits, served)
		}
	}
}

// Each further holder costs two misses, and takes its share of the requests.
func TestPopularPrefixDoesNotScatterOverALargeFleet(t *testing.T) {
	const requests = 80
	f := newHybridFleet(200)
	document := f.extend(nil, 4096)
	for range requests {
		f.serve(f.extend(document, 100))
	}
	if misses := requests - f.hits; misses > 2*(requests/usesPerHolder+1) {
		t.Errorf("%d misses in %d requests", misses, requests)
	}
}

func TestJunctionsAndTheirCreditsTeachNoWrongSpeed(t *testing.T) {
	f := newFleet(1)
	document := f.extend(nil, 8192)
	book := func(junction int32) Booking {
		p := NewPrompt(f.extend(document, 100), 0)
		p.Streamed = true
		return f.Book(f.now, p, []Candidate{{Load: &f.loads[0], Junction: junction}})
	}
	first := book(8192)
	if whole := prefillWork(0, 8292); math.Abs(first.work-whole) > 1e-9 || first.share.Tokens != 8292 || !first.workKnown() {
		t.Errorf("at a junction: %+v", first)
	}
	credited := book(0)
	f.now += time.Second
	f.FirstToken(f.now, &credited)
	if f.fleet != (speed{}) {
		t.Errorf("learned %+v from a credit that need not be a hit", f.fleet)
	}
}
