package stream

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/indexer/event/encode"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// fullStore returns vLLM's store for a full-attention group. From the root, a full report looks the same.
func fullStore(parent, blocks string) encode.Event {
	return of(0, "full_attention", store(parent, blocks))
}

func fullRemove(paths ...string) encode.Event { return of(0, "", remove(paths...)) }

func TestReportRaisesNoCount(t *testing.T) {
	// Each start leaves the engine with one physical copy of abcd, part of which the slot lacks.
	for name, start := range map[string]func(*world, *fakeOwners, *mockEngine){
		"orphans": func(w *world, _ *fakeOwners, e *mockEngine) {
			e.next = 1
			e.publish(batch(fullStore("ab", "cd")))
		},
		"known prefix": func(w *world, _ *fakeOwners, e *mockEngine) {
			e.next = 1
			e.publish(batch(fullStore("", "ab")))
		},
		"known prefix, after failover": func(w *world, x *fakeOwners, e *mockEngine) {
			e.next = 1
			e.publish(batch(fullStore("", "ab")))
			w.settle()
			x.move(func() {})
		},
		"uncounted duplicate": func(w *world, _ *fakeOwners, e *mockEngine) {
			e.publish(batch(fullStore("", "ab")))
			e.publish(batch(fullStore("", "ab"), fullStore("ab", "cd"), fullRemove("a", "ab")))
		},
		"uncounted duplicate, after failover": func(w *world, x *fakeOwners, e *mockEngine) {
			e.publish(batch(fullStore("", "ab")))
			e.publish(batch(fullStore("", "ab"), fullStore("ab", "cd"), fullRemove("a", "ab")))
			w.settle()
			x.move(func() {})
		},
	} {
		t.Run(name, func(t *testing.T) {
			runWithOwners(t, nil, func(w *world, x *fakeOwners) {
				e := w.engine("e1", true)
				w.register("w1", e)
				w.settle()
				start(w, x, e)
				w.settle()
				e.publish(batch(fullStore("", "abcd")))
				w.settle()
				w.want("abcd", 4)
				e.publish(batch(fullRemove("abcd", "abc", "ab", "a")))
				w.want("abcd", 0)
				e.publish(batch(fullStore("", "ab")))
				w.want("abcd", 2)
			})
		})
	}
}

func TestHealedBlocksAndReports(t *testing.T) {
	root := func(path string) encode.Event {
		ev := fullStore("", path)
		for i := range path {
			ev.Hashes[i] = pickled(path[:i+1], "0", "")
		}
		return ev
	}
	for name, missed := range map[string]func(*mockEngine){
		"late": func(e *mockEngine) { e.next = 1 },
		"dropped with its duplicate": func(e *mockEngine) {
			e.publish(batch(root("ab"), root("ab"), vllmRemove("GPU", "a"), vllmRemove("GPU", "ab")))
		},
	} {
		t.Run(name, func(t *testing.T) {
			runHealing(t, nil, func(w *world, query func(Prompt)) {
				e := w.engine("e1", false)
				w.register("w1", e)
				missed(e)
				e.publish(batch(of(0, "full_attention", vllmStore("abc", "0", ""))))
				query(Prompt{Tokens: tokens("abc")})
				w.want("abc", 3)
				if name == "late" {
					e.publish(batch(root("abxy")))
				}
				e.publish(batch(root("abc"), vllmRemove("GPU", "a")))
				w.want("abc", 0)
			})
		})
	}
}

// A store with a new block cannot be a report, unless stores were missed.
func TestRecomputedPrefixIsCounted(t *testing.T) {
	runWithOwners(t, nil, func(w *world, x *fakeOwners) {
		e := w.engine("e1", true)
		w.register("w1", e)
		e.publish(batch(fullStore("", "ab")))
		for _, prompt := range []string{"abc", "abd"} {
			w.settle()
			x.move(func() {})
			e.publish(batch(fullStore("", prompt)))
		}
		e.publish(batch(fullRemove("a", "a")))
		w.want("ab", 2)
		e.publish(batch(fullRemove("a")))
		w.want("ab", 0)
	})
}

func TestRemedyForOrphansRespectsNoFullReports(t *testing.T) {
	for _, none := range []bool{false, true} {
		run(t, nil, func(w *world) {
			e := w.lateEngine("e1")
			w.registerAs(catalog.Registration{Worker: "w1", Endpoint: e.endpoint, NoFullReports: none})
			e.publish(batch(fullStore("ab", "c")))
			if text := w.source("w1").Ranks[0].Unhealed; strings.Contains(text, "kv_cache_report_mode") == none || strings.Contains(text, "clear the engine's") != none {
				t.Errorf("NoFullReports %v: %q", none, text)
			}
		})
	}
}

func TestPrefixMatchUnitIsNoBlockSizeMismatch(t *testing.T) {
	run(t, nil, func(w *world) {
		e := w.engine("e1", false)
		w.register("w1", e)
		partial := store("ab", "c")
		partial.BlockSize, partial.Tokens = testBlock/2, partial.Tokens[:testBlock/2]
		e.publish(batch(of(1, "mamba", store("", "ab")), fullStore("", "ab"), of(1, "mamba", partial), of(0, "full_attention", partial)))
		r := w.source("w1").Ranks[0]
		equal(t, "mismatches", r.Counters.WrongSizeBlocks, 0)
		if !strings.Contains(strings.Join(r.Warnings, ""), "without --prefix-match-unit") {
			t.Errorf("warnings: %q", r.Warnings)
		}
		device, _ := w.reusable(w.locals("abc"))
		equal(t, "score", device, 2)
	})
}

// copyModel models vLLM's cache as counts of physical copies, by cache group and path.
type copyModel struct {
	rnd    *rand.Rand
	groups []modelGroup
	copies []map[string]int
}

type modelGroup struct {
	kind   string
	window int // blocks that a hit needs; 0 = all
}

// hit returns the number of blocks that the engine reuses.
func (c *copyModel) hit(path string) int {
	for n := len(path); n > 0; n-- {
		ok := true
		for g, group := range c.groups {
			for i := n; i > 0 && (group.window == 0 || i > n-group.window); i-- {
				ok = ok && c.copies[g][path[:i]] > 0
			}
		}
		if ok {
			return n
		}
	}
	return 0
}

func (c *copyModel) stores(parent, blocks string) (events []encode.Event) {
	for g, group := range c.groups {
		ev := of(int64(g), group.kind, store(parent, blocks))
		if group.kind == "sliding_window" {
			ev.SlidingWindow = uint32(group.window * testBlock)
		}
		events = append(events, ev)
	}
	return events
}

// step evicts some copies and serves one request: plain, with a report or with prompt_logprobs.
func (c *copyModel) step(reports bool) []byte {
	var events []encode.Event
	for g, copies := range c.copies {
		for _, path := range slices.Sorted(maps.Keys(copies)) {
			if copies[path] > 0 && c.rnd.IntN(8) == 0 {
				copies[path]--
				events = append(events, of(int64(g), "", remove(path)))
			}
		}
	}
	path := modelPaths[c.rnd.IntN(len(modelPaths))][:1+c.rnd.IntN(4)]
	hit := c.hit(path)
	switch mode := c.rnd.IntN(4); {
	case mode == 0:
		hit = 0
	case mode > 1 && reports && hit > 0:
		events = append(events, c.stores("", path[:hit])...)
	}
	if hit < len(path) {
		events = append(events, c.stores(path[:hit], path[hit:])...)
	}
	for _, copies := range c.copies {
		for i := hit; i < len(path); i++ {
			copies[path[:i+1]]++
		}
	}
	return batch(events...)
}

var modelPaths = []string{"abcd", "abce", "abfg", "ahij", "klmn"}

// With full reports no score is too high, whichever batches were missed. A worker that is registered with
// NoFullReports is exact if no batch was missed.
func TestRandomReportsAndRepeats(t *testing.T) {
	full := modelGroup{"full_attention", 0}
	models := [][]modelGroup{{full}, {{"sliding_window", 2}, full}, {{"mamba", 1}, full}, {full, {"chunked_local_attention", 0}}, {{"sliding_window", 2}}}
	for seed := range uint64(seedsFlag()) * 2 {
		groups, reports, late, failover := models[seed%5], seed/5%3 > 0, seed/15%2 > 0, seed/30%2 > 0
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			c := &copyModel{rnd: rand.New(rand.NewPCG(seed, 1)), groups: groups}
			for range groups {
				c.copies = append(c.copies, map[string]int{})
			}
			exact := !reports && !late && !failover && groups[len(groups)-1].kind != "sliding_window"
			runWithOwners(t, nil, func(w *world, x *fakeOwners) {
				e := w.engine("e1", true)
				for ; late && e.next < 8; e.next++ {
					c.step(reports)
				}
				w.registerAs(catalog.Registration{Worker: "w1", Endpoint: e.endpoint, ReplayEndpoint: e.replay, NoFullReports: !reports})
				w.settle()
				for i := range 40 {
					publish := func() { e.publish(c.step(reports)) }
					switch {
					case failover && i%14 == 6:
						w.settle()
						x.move(publish)
					case failover && i%14 == 13:
						publish()
						x.move(func() {})
					default:
						publish()
					}
					w.wait(0)
					for _, path := range modelPaths {
						for n := range len(path) {
							got, _ := w.reusable(w.locals(path[:n+1]))
							if want := c.hit(path[:n+1]); got > want || exact && got != want {
								t.Fatalf("step %d: %s scores %d, the engine reuses %d", i, path[:n+1], got, want)
							}
						}
					}
				}
			})
		})
	}
}

func TestChunkedAttentionAfterMissedStoresNamesTheRemedy(t *testing.T) {
	for none, want := range map[bool]int{false: 0, true: 2} {
		run(t, nil, func(w *world) {
			e := w.lateEngine("e1")
			w.registerAs(catalog.Registration{Worker: "w1", Endpoint: e.endpoint, NoFullReports: none})
			e.publish(batch(fullStore("", "ab"), of(1, "chunked_local_attention", store("", "ab"))))
			equal(t, "warning", strings.Contains(strings.Join(w.source("w1").Ranks[0].Warnings, ""), "no_full_reports"), !none)
			device, _ := w.reusable(w.locals("ab"))
			equal(t, "score", device, want)
		})
	}
}
