package routing

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/routing/policy"
	"github.com/kvcluster/kvcluster/router/routing/scheduler"
	"github.com/kvcluster/kvcluster/router/routing/scoring"
)

// randomScores scores the ranks of a table in both forms. JSON has lower tiers only per worker, so
// only workers with one rank get them.
func randomScores(random *rand.Rand, table *api.RankTable, ranksOf map[api.ID]int) (*api.RankScores, api.Scores) {
	compact := &api.RankScores{Table: table}
	full := api.Scores{Instances: map[string]api.Score{}}
	for i, id := range table.Ranks {
		gpu := []uint64{0, 128, 128, 128, 16 * random.Uint64N(20)}[random.IntN(5)]
		tiers := api.Tiers{GPU: gpu, CPU: gpu, Disk: gpu}
		if ranksOf[id.Instance] == 1 && random.IntN(3) == 0 {
			tiers.CPU += 16 * random.Uint64N(8)
			tiers.Disk = tiers.CPU + 16*random.Uint64N(8)
		}
		if tiers.Disk == 0 {
			continue
		}
		if n := len(compact.Runs) - 1; n >= 0 && compact.Runs[n].End == i && compact.Runs[n].Tiers == tiers {
			compact.Runs[n].End++
		} else {
			compact.Runs = append(compact.Runs, api.Run{First: i, End: i + 1, Tiers: tiers})
		}
		s := full.Instances[string(id.Instance)]
		if s.DP == nil {
			s.DP = map[string]uint64{}
		}
		s.GPU = max(s.GPU, gpu)
		s.CPU = max(s.CPU, tiers.CPU)
		s.Disk = max(s.Disk, tiers.Disk)
		s.DP[fmt.Sprint(id.Rank)] = gpu
		full.Instances[string(id.Instance)] = s
	}
	return compact, full
}

// The oracle reads the full scores by name and books on a LoadBalancer of its own. The index's table
// changes, lacks some ranks of the fleet and has foreign ones.
func TestCompactAndFullScoresGiveTheSameDecisions(t *testing.T) {
	for run := range 8 {
		random := rand.New(rand.NewPCG(uint64(run/2), 33))
		asCompact := run%2 == 0
		var compact *api.RankScores
		var full api.Scores
		var ranks []*simRank
		ranksOf := map[api.ID]int{}
		simulate(t, 0, func(s *simulation) {
			for range 3 + random.IntN(20) {
				e := s.addEngine(1 + random.IntN(2)*random.IntN(4))
				ranks = append(ranks, e.ranks...)
				ranksOf[api.ID(e.name)] = len(e.ranks)
			}
			s.query = func(w http.ResponseWriter, r *http.Request) {
				if !asCompact {
					_ = json.NewEncoder(w).Encode(full)
					return
				}
				known, _ := strconv.ParseUint(r.Header.Get(api.RankTableHeader), 10, 64)
				w.Header().Set("Content-Type", api.CompactScores)
				_, _ = w.Write(compact.AppendCompact(nil, known))
			}
		}, func(s *simulation) {
			var oracle policy.LoadBalancer
			var table *api.RankTable
			var open []func()
			loads := make([]policy.Load, len(ranks))
			for n := range 150 {
				if n%25 == 0 {
					table = randomTable(random, ranks)
				}
				compact, full = randomScores(random, table, ranksOf)
				r := simRequest{session: random.Uint32N(12), tokens: 600}
				candidates := make([]policy.Candidate, len(ranks))
				held := make([]uint64, len(ranks))
				for i, k := range ranks {
					score := full.Instances[k.engine.name]
					candidates[i] = policy.Candidate{Load: &loads[i], Cached: int(score.Rank(uint32(k.number)))}
					held[i] = score.Rank(uint32(k.number))
					if len(k.engine.ranks) == 1 {
						candidates[i].Cached = int(float64(score.GPU) + 0.8*float64(score.CPU-score.GPU) + 0.3*float64(score.Disk-score.CPU))
						held[i] = score.Disk
					}
				}
				tokens := append([]uint32{r.session}, slices.Repeat([]uint32{1}, r.tokens-1)...)
				want := oracle.Book(time.Since(s.began), policy.NewPrompt(tokens, blockhash.NamespaceSeed("m\x00", "")), candidates)
				route, _ := s.route(r)
				a := route.Next()
				predicted := a.Responded(http.StatusOK).Get("X-Kvcluster-Predicted-Tokens")
				if got := slices.Index(ranks, s.rank(a.URL().Host, a.target.RankHeader)); got != want.Index || predicted != fmt.Sprint(held[got]) {
					t.Fatalf("run %d, request %d: rank %d with %s tokens; want rank %d with %d", run, n, got, predicted, want.Index, held[want.Index])
				}
				open = append(open, func() { a.End(Completed, nil); oracle.Finish(time.Since(s.began), want) })
				if i := random.IntN(20); i < len(open) {
					open[i]()
					open = slices.Delete(open, i, i+1)
				}
				time.Sleep(70 * time.Millisecond)
			}
		})
	}
}

func randomTable(random *rand.Rand, ranks []*simRank) *api.RankTable {
	ids := []api.RankID{{Instance: "unserved"}}
	for _, k := range ranks {
		if random.IntN(10) > 0 {
			ids = append(ids, api.RankID{Instance: api.ID(k.engine.name), Rank: uint32(k.number)})
		}
	}
	random.Shuffle(len(ids), func(i, j int) { ids[i], ids[j] = ids[j], ids[i] })
	return api.NewRankTable(ids)
}

// BenchmarkDecisionWithPool is BenchmarkDecision with a pool that holds more of the prompt than the ranks.
func BenchmarkDecisionWithPool(b *testing.B) {
	const ranks = 2000
	c := coreWithRanks(b, ranks)
	pool := api.Worker{Instance: "pool", Model: "m", Group: "default", Listeners: map[string]api.Listener{"0": {Type: api.TypePool}}}
	c.watcher.workers = append(c.watcher.workers, pool)
	c.watcher.outdated.Store(true)
	c.watcher.rebuild()
	var ids []api.RankID
	for _, w := range c.watcher.workers {
		ids = append(ids, api.RankID{Instance: w.Instance})
	}
	response := &api.RankScores{Table: api.NewRankTable(ids), Runs: []api.Run{
		{End: ranks, Tiers: api.Tiers{GPU: 1024, CPU: 1024, Disk: 1024}},
		{First: ranks, End: ranks + 1, Tiers: api.Tiers{CPU: 2032, Disk: 2032}},
	}}
	f := c.fleet.Load()
	tokens := make([]uint32, 2048)
	b.ReportAllocs()
	for b.Loop() {
		tokens[1024]++
		found := f.Scores("m", response)
		q := scheduler.Request{Credits: found.Credits, PoolCredits: found.PoolCredits, Prompt: policy.NewPrompt(tokens, 0)}
		r := Route{core: c, scored: scoring.Result{Scores: found}, request: q}
		c.scheduler.End(r.bookOn(f.All).booking, &scheduler.Outcome{})
	}
}

// BenchmarkDecision measures the core's work for a scored request whose prefix every rank holds.
func BenchmarkDecision(b *testing.B) {
	for _, ranks := range []int{16, 2000, 10000} {
		b.Run(fmt.Sprint("ranks=", ranks), func(b *testing.B) {
			c := coreWithRanks(b, ranks)
			f := c.fleet.Load()
			found := scoresOf(f, ranks, 1024)
			tokens := make([]uint32, 2048)
			b.ReportAllocs()
			for b.Loop() {
				tokens[1024]++
				r := Route{core: c, scored: scoring.Result{Scores: found}, request: scheduler.Request{Credits: found.Credits, Prompt: policy.NewPrompt(tokens, 0)}}
				c.scheduler.End(r.bookOn(f.Fitting(f.All, len(tokens))).booking, &scheduler.Outcome{})
			}
		})
	}
}
