package misses

import (
	"encoding/base64"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/router/internal/sketch"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

func tokenQuery(g *catalog.Group, tokens []uint32) *Query {
	return &Query{Group: g, Tokens: tokens, Hashes: blockhash.AppendTokens(nil, tokens, blockSize, 0)}
}

// keptReport returns a model's report as the nodes exchange it.
func (s *site) keptReport(model string) report {
	m := s.meters[0]
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.reports[keyOf(model)]
}

// Each model of a node would otherwise add its own CPU and memory.
func TestModelsShareOneBudgetOfSketches(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		meter := New(siteNode{site: new(site)}, nil, nil, nil)
		tokens := newAgents(1).write(8000).tokens
		for id := range uint32(1000) {
			meter.Observe(tokenQuery(&catalog.Group{ID: id, BlockSize: blockSize}, tokens))
		}
		var sum totals
		for _, b := range meter.takeBatches(false) {
			sum.add(&b.Totals)
		}
		if sum.Sketched > sketchedPerNode || sum.Sketched < sketchedPerNode/2 {
			t.Errorf("%d of %d missed tokens were sketched at once", sum.Sketched, sum.Missed)
		}
	})
}

func TestInvalidSketchIsNoEvidence(t *testing.T) {
	for _, header := range []string{"%%%", "AAAA", strings.Repeat("A", 10_000)} {
		m, _ := measure(t, 1, 1e6, newAgents(1), func(q *Query, _ []*passage) { q.Sketch = header })
		if m.MaybeChanged < m.Outcomes.New-almostNone || m.Outcomes.New == 0 {
			t.Errorf("%.10s: %+v", header, m)
		}
	}
}

// The table gets several times the anchors that it can hold for anchorRetention.
func TestBusyTableKeepsTheAnchorsUpToItsLimit(t *testing.T) {
	testtier.System.Require(t)
	const perSecond = 1500
	random := rand.New(rand.NewPCG(1, 2))
	began := time.Now()
	table := newAnchorTable(began)
	var sketches []sketch.Sketch
	var wanted, found int
	for second := range 2 * int(anchorRetention/time.Second) {
		var s sketch.Sketch
		for range perSecond {
			s.Anchors = append(s.Anchors, sketch.Anchor{Hash: random.Uint32(), Rank: uint16(random.Uint32())})
		}
		at := began.Add(time.Duration(second+1) * time.Second)
		table.relax()
		table.visit(nil, 0, &s, at)
		sketches = append(sketches, sketch.Sketch{Anchors: slices.Clone(s.Anchors[:30])})
		if earlier := second - int(anchorRetention/time.Second)/2; earlier >= 0 {
			places, _ := table.visit(nil, 0, &sketches[earlier], at)
			for _, p := range places {
				if p.Rank <= table.limit() {
					wanted++
					found += min(int(p.source), 1)
				}
			}
		}
	}
	t.Logf("%d of %d anchors up to the limit %d were found", found, wanted, table.limit())
	if found < wanted*97/100 || table.limit() < sketch.AllRanks/20 {
		t.Error("too few")
	}
}

// A node of release 1.2 drops a whole message if a report has MaybeChanged without DivergesAt.
func TestRangeWithoutAChangeIsValidForRelease12(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 1)
		s.add("m", newFleet(1, 1e5))
		a := newAgents(1)
		play(5*time.Second, func() { s.converse("m", a, byHashes()) })
		awaitReport()
		if m := s.find("m"); m.MaybeChanged == 0 || m.DivergesAt != nil {
			t.Errorf("%+v", m)
		}
		if r := s.keptReport("m"); r.MaybeChanged != 0 {
			t.Errorf("%+v", r)
		}
	})
}

func FuzzSketches(f *testing.F) {
	a := newAgents(1)
	turn := a.write(400).tokens
	encoded := func(tokens []uint32) []byte {
		return tokenQuery(&catalog.Group{BlockSize: blockSize}, tokens).encodedSketch(newSketchBudget())
	}
	f.Add(encoded(slices.Concat(a.write(100).tokens, turn)), encoded(turn), uint32(16), uint32(384))
	table := newAnchorTable(time.Now())
	f.Fuzz(func(t *testing.T, first, second []byte, held, missed uint32) {
		reader := sketchReader{anchors: table}
		now := time.Now()
		m := newModel(blockSize, now)
		for _, encoded := range [][]byte{first, second} {
			reader.read(&waitingSketch{sketched: &sketched{Sketch: encoded, Tokens: held + missed, Held: held, Missed: missed}, at: now}, m)
		}
		c := m.current().changes
		if sum := c.fresh + c.borrowed + c.changed(); !(c.changed() >= -1 && sum <= c.missed+1 && c.explained <= c.missed+1) {
			t.Errorf("%+v", c)
		}
	})
}

// BenchmarkSketchedTurn has all that a sketch costs the nodes, if their budget allows it. Each prompt has 8,000 tokens,
// of which 500 miss.
func BenchmarkSketchedTurn(b *testing.B) {
	g := &catalog.Group{BlockSize: blockSize}
	tokens := newAgents(1).write(1 << 22).tokens
	queries := make([]*Query, 2000)
	for i := range queries {
		queries[i] = tokenQuery(g, tokens[i*512:][:8000])
		queries[i].Held[numTiers-1] = 7500 / blockSize
	}
	run := func(b *testing.B) {
		budget, now := newSketchBudget(), time.Now()
		budget.SetLimit(1e18)
		reader, m := sketchReader{anchors: newAnchorTable(now)}, newModel(blockSize, now)
		for i := 0; b.Loop(); i++ {
			s := sketched{Sketch: queries[i%len(queries)].encodedSketch(budget), Tokens: 8000, Held: 7488, Missed: 512}
			reader.read(&waitingSketch{sketched: &s, at: now}, m)
		}
	}
	b.Run("tokens", run)
	for _, q := range queries {
		prompt := sketch.TokenPrompt{Tokens: q.Tokens, Hashes: q.Hashes, BlockSize: blockSize}
		drawn := prompt.Sketch(7488, 7488)
		q.Sketch = base64.RawStdEncoding.EncodeToString(drawn.Encode())
	}
	b.Run("header", run)
}
