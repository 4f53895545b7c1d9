package search

import (
	"context"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/cluster/replication/receive"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
)

// thirdUnreadable is an owner that has lost the ingest node of every third slot.
type thirdUnreadable struct{ Owner }

func (thirdUnreadable) UnreadableOf(dst *indexer.SlotSet, _, _ uint64, _ indexer.GroupID, _ indexer.PartitionID, wanted indexer.SlotSet, _ []*receive.Incarnations) {
	for slot := range wanted.All {
		if slot%3 == 0 {
			dst.Add(slot)
		}
	}
}

func failOverThird(v *state.View) (commands []state.Command) {
	for _, s := range v.Catalog.Sources() {
		if s.Ranks[0].Slot%3 == 0 {
			commands = append(commands, state.Command{Assign: &state.Assign{Source: s.ID, Node: "a", Over: v.Assignments[s.ID].AssignmentEpoch}})
		}
	}
	return commands
}

// markCauses return a searcher whose responses lack a third of the workers or more.
var markCauses = map[string]func(testing.TB, int) (*Searcher, indexer.Query){
	"out of sync": func(t testing.TB, workers int) (*Searcher, indexer.Query) {
		x, _, q := pair(t, workers, 8)
		x.s.deps.Owner = thirdUnreadable{x.s.deps.Owner}
		return x, q
	},
	"catching up": func(t testing.TB, workers int) (*Searcher, indexer.Query) {
		x, _, q := pair(t, workers, 8, failOverThird)
		return x, q
	},
	"stripes": func(t testing.TB, workers int) (*Searcher, indexer.Query) {
		x, _, q := pair(t, workers, 8)
		x.s.plan().segments[q.Partition] = segment{here: oddStripes, striped: true}
		return x, q
	},
	"partition": func(t testing.TB, workers int) (*Searcher, indexer.Query) {
		_, x, q := pair(t, workers, 8)
		x.s.deps.Alive = func(string) bool { return false }
		x.s.peer("a").probe(time.Now().Add(time.Hour))
		return x, q
	},
	"slow handover": func(t testing.TB, workers int) (*Searcher, indexer.Query) {
		x, _, q := pair(t, workers, 8)
		pauses := map[pauseKey]pause{}
		for _, s := range x.s.deps.View().Catalog.Sources()[:workers/3] {
			pauses[pauseKey{source: s.ID}] = pause{source: s}
		}
		x.s.pauses.Store(&pauses)
		return x, q
	},
}

func markedMatch(t testing.TB, x *Searcher, q indexer.Query, out []indexer.Sets) {
	x.Begin(context.Background())
	x.ScoreSets([]indexer.Read{{Query: q}}, out)
	if c, err := x.Marks(); !c.Partial || err != nil {
		t.Fatalf("%+v, %v", c, err)
	}
}

func TestMarksAllocateNothingPerWorker(t *testing.T) {
	for name, open := range markCauses {
		x, q := open(t, 900)
		out := make([]indexer.Sets, 1)
		if n := testing.AllocsPerRun(10, func() { markedMatch(t, x, q, out) }); n > 12 {
			t.Errorf("%s: %v allocations without text", name, n)
		}
		var missing []string
		if n := testing.AllocsPerRun(10, func() { missing = x.AppendMissing(nil) }); n > 40 || len(missing) == 0 {
			t.Errorf("%s: %v allocations for %q", name, n, missing)
		}
	}
}

// The workers have two scores. Each takes a row for 64 of them, also after an RPC.
func TestReadsKeepSets(t *testing.T) {
	const workers = 2000
	local, remote, q := pair(t, workers, 8)
	for _, x := range []*Searcher{local.withReplicas(t, q.Partition, workers), remote} {
		out := make([]indexer.Sets, 1)
		x.Begin(t.Context())
		x.ScoreSets([]indexer.Read{{Query: q}}, out)
		if scores := out[0].Scores; scores.Len() != workers || len(scores) > 3*(workers/64+1) {
			t.Errorf("%s: %d slots in %d rows", x.s.cfg.Name, scores.Len(), len(scores))
		}
	}
}

func TestRankThatCatchesUpCausesNoRPC(t *testing.T) {
	inBubble(t, func(t *testing.T) *rig {
		r, _ := striped(t)
		n := r.pathIn(1, 0)
		r.setOutOfSync(true, "0", n, "a", "b")
		r.failOver("0", false)
		got := r.query("a", n)
		if calls := r.nodes["a"].s.Stats().Calls; !got.Partial || calls != 0 {
			t.Errorf("%d RPCs for %+v", calls, got)
		}
		return r
	})
}

func TestSlotTableFollowsTheCatalog(t *testing.T) {
	inBubble(t, func(t *testing.T) *rig {
		r, _ := striped(t)
		views := []*state.View{r.state.View()}
		for _, change := range []func(){
			func() { r.failOver("1", false) },
			func() { r.markCaughtUp("1", r.incarnation("1")) },
			func() { r.failOver("2", true) },
			func() { r.register("new") },
		} {
			change()
			views = append(views, r.state.View())
		}
		var tables slotTables
		if first := tables.of(views[0], 1); &tables.of(views[2], 1).stripes[0] != &first.stripes[0] {
			t.Error("a failover has rebuilt the table")
		}
		for _, v := range slices.Concat(views, views) { // the second time as a slow query with an old view
			got, want := tables.of(v, 1), new(slotTables).of(v, 1)
			contents := func(x *slotTable) []any {
				return []any{x.incarnations, resized(x.stripes, 8), x.slotsIn(oddStripes), slices.Collect(x.catchingUp.All), x.occupied, x.workers()}
			}
			if !reflect.DeepEqual(contents(got), contents(want)) {
				t.Errorf("index %d: %+v, want %+v", v.Index, got, want)
			}
		}
		return r
	})
}

// Hedges stop when both owners are slow. With one frozen owner they continue beyond the budget.
func TestLateHedgesContinueOnlyWhileTheyWin(t *testing.T) {
	const queries = 400
	for _, bothSlow := range []bool{false, true} {
		inBubble(t, func(t *testing.T) *rig {
			r, n := striped(t)
			a := r.nodes["a"].s
			for range queries {
				r.nodes["c"].index.pause.Store(int64(70 * time.Millisecond))
				if bothSlow {
					r.nodes["d"].index.pause.Store(int64(70 * time.Millisecond))
				}
				a.peer("d").note(time.Second, time.Now()) // c is asked first
				r.check("a", n, r.query("a", n))
				time.Sleep(100 * time.Millisecond)
			}
			hedges := a.Stats().Hedges
			if bothSlow && hedges > queries/callsPerHedge+2*maxHedgeBurst+1 || !bothSlow && hedges != queries {
				t.Errorf("both slow %v: %d hedges for %d queries", bothSlow, hedges, queries)
			}
			return r
		})
	}
}

// BenchmarkMarks measures a local read of 2,000 workers for each cause of a mark, with and without its text.
func BenchmarkMarks(b *testing.B) {
	out := make([]indexer.Sets, 1)
	for name, open := range markCauses {
		x, q := open(b, 2000)
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				markedMatch(b, x, q, out)
			}
		})
		b.Run(name+" text", func(b *testing.B) {
			for b.Loop() {
				x.AppendMissing(nil)
			}
		})
	}
}
