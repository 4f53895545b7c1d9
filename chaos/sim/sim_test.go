package sim

import (
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
)

var (
	flagSeed      = flag.Uint64("sim.seed", 0, "run the schedule of this seed alone; 0 = many")
	flagSeeds     = flag.Int("sim.seeds", 1, "how many seeds each family runs from -sim.seed on")
	flagFirst     = flag.Uint64("sim.first", 1, "first seed of many")
	flagSteps     = flag.Int("sim.steps", 0, "steps of each schedule; 0 = what the seed says")
	flagSchedules = testtier.System.SizeFlag("sim.schedules", 2, 12, "how many schedules")
	flagLog       = flag.Bool("sim.log", false, "print what the nodes say")
)

// family generates the schedule of a seed. If steps is 0, the family chooses the length.
type family func(seed uint64, steps int) (Config, []Step)

// familyTests matches the tests that draw schedules from a family. deploy/sim.sh runs them.
const familyTests = "^Test(Schedules|Churn|Moves|Rebalance|Striping|Tops|Failovers|Handovers|DynamoWorkers|Pauses|SlowCards|Outgrow|BadNodes|Clocks|SmallNodes|Upgrades)$"

// run executes a scenario's schedule in its own synctest bubble.
func run(t *testing.T, cfg Config, steps []Step) Report {
	noteScenario(t)
	r, _ := execute(t, cfg, steps, *flagRun)
	return r
}

// mustPass executes a schedule, reports its failures, and returns its statistics.
func mustPass(t *testing.T, cfg Config, steps []Step) Counts {
	t.Helper()
	cfg.Log = testLog()
	r := run(t, cfg, steps)
	if len(r.Failures) > 0 {
		t.Errorf("seed %d:\n  %s", cfg.Seed, strings.Join(slices.Concat(r.Failures, r.Lines), "\n  "))
	}
	return r.Counts
}

// seeds returns how many of a scenario's n seeds to run.
func seeds(n uint64) uint64 {
	return uint64(testtier.System.Size(max(1, int(n)/5), int(n)))
}

// testLog returns the Config.Log that the flags select.
func testLog() func(string) {
	if !*flagLog {
		return nil
	}
	return func(line string) { fmt.Fprintln(os.Stderr, line) }
}

// Without faults, all responses are complete from the first acknowledged batch on. Before that batch, the
// engine is being registered and its replicas are not in sync yet.
func TestCalm(t *testing.T) {
	for _, tree := range []bool{false, true} {
		r := run(t, Config{Seed: 1, Nodes: 3, Engines: 1, Partitions: 4, Replicas: 2, Tree: tree}, []Step{{Kind: "calm", For: 3 * time.Second, Seed: 1}})
		for _, f := range r.Failures {
			t.Error(f)
		}
		if c := r.Counts; c.Checked == 0 || c.PartialLate+c.Stale+c.None > 0 || c.Acknowledged == 0 {
			t.Errorf("%+v", c)
		}
	}
}

// A cluster without faults exercises the check of every kind of score, so short runs cover them too.
func TestCalmEngineKinds(t *testing.T) {
	cfg := Config{Seed: 1, Nodes: 3, Engines: 2, Partitions: 2, Replicas: 2, Tree: true, Offload: true, Hybrid: true}
	r := run(t, cfg, []Step{{Kind: "calm", For: 15 * time.Second, Seed: 1}})
	for _, f := range r.Failures {
		t.Error(f)
	}
	if c := r.Counts; min(c.Host, c.Disk, c.Resumed, c.Cut) == 0 {
		t.Errorf("%+v", c)
	}
}

// progressEvery is the number of schedules between two progress lines.
const progressEvery = 500

func TestSchedules(t *testing.T) {
	total, n := schedules(t, Schedule, flagSchedules())
	if n >= 50 {
		requireCoverage(t, &total)
	}
}

func TestChurn(t *testing.T) {
	schedules(t, Churn, flagSchedules()/2)
}

func TestMoves(t *testing.T)     { schedules(t, Moves, flagSchedules()/6) }
func TestRebalance(t *testing.T) { schedules(t, Rebalance, flagSchedules()/12) }
func TestFailovers(t *testing.T) { schedules(t, Failovers, flagSchedules()/6) }

func TestDynamoWorkers(t *testing.T) { schedules(t, DynamoWorkers, flagSchedules()/6) }

func TestHandovers(t *testing.T) {
	if total, n := schedules(t, Handovers, flagSchedules()/6); n > 1 && total.Failovers == 0 {
		t.Errorf("no stream moved: %+v", total)
	}
}

func TestStriping(t *testing.T) {
	if total, n := schedules(t, Striping, flagSchedules()/6); n > 1 && total.Striped == 0 {
		t.Errorf("no answer came from a striped partition: %+v", total)
	}
}

func TestPauses(t *testing.T) {
	if total, n := schedules(t, Pauses, flagSchedules()/12); n > 0 && total.Timely == 0 {
		t.Errorf("nobody could have been late: %+v", total)
	}
}

// schedules runs about n schedules, as the flags select, and returns their statistics and number.
func schedules(t *testing.T, schedule family, n int) (total Counts, _ int) {
	t.Parallel()
	n = max(1, n)
	first := *flagFirst
	if *flagSeed != 0 {
		first, n = *flagSeed, *flagSeeds
	}
	failed := 0
	for i := range n {
		counts, passed := trySeed(t, schedule, first+uint64(i))
		total.Add(counts)
		if !passed {
			failed++
		}
		if (i+1)%progressEvery == 0 {
			fmt.Fprintf(os.Stderr, "%d schedules, %d failed\n", i+1, failed)
		}
	}
	t.Logf("%d schedules: %+v", n, total)
	return total, n
}

// requireCoverage fails if the schedules exercised any check or kind of step too rarely.
func requireCoverage(t *testing.T, c *Counts) {
	for what, n := range map[string]int64{
		"batches": int64(c.Batches) / 1000, "acknowledged states": int64(c.Acknowledged) / 100, "new lives": int64(c.Incarnations) / 10,
		"layout changes": int64(c.Jobs) / 50, "readers that changed": int64(c.Failovers) / 20,
		"lives that went on after all nodes were down": int64(c.Survived), "damaged snapshots that were refused": int64(c.Refused), "blocks without room": int64(c.Shed),
		"answers judged": c.Checked / 2000, "answers from stripes": c.Striped / 100, "answers under way": c.Moving / 1000, "scores under way": c.Rows / 500,
		"scores with a lower bound": c.Full / 1000, "commands of clients": int64(c.Decided) / 200,
		"scores from the host": c.Host / 50, "scores from the disk": c.Disk / 10,
		"hybrid scores with a lower bound": c.Resumed / 50, "hybrid scores that end at a checkpoint": c.Cut / 20,
		"commands without an answer": int64(c.Undecided) / 5, "reads of the log": int64(c.Reads) / 200, "old maps that were vouched for": int64(c.Vouched) / 20,
		"schedules with holes": int64(c.KeptHoles), "resyncs that waited for a dump": int64(c.ResyncWaits["source"]), "deferred resyncs": int64(c.ResyncWaits["deferred"]),
		"pushing guests": int64(c.Pushers) / 10, "nodes that were lost for good": int64(c.LostForGood) / 3,
		"acknowledgements that were taken at their word": int64(c.Believed),
		"links that opened late":                         int64(c.LateLinks) / 10, "partial answers": c.Partial / 100, "stale answers": c.Stale / 20,
	} {
		if n == 0 {
			t.Errorf("too few %s: %+v", what, *c)
		}
	}
	for _, k := range Kinds() {
		if c.Steps[k] == 0 {
			t.Errorf("there was no step %q", k)
		}
	}
}

func TestEveryFamilyDrawsBothIndexes(t *testing.T) {
	families := []family{Schedule, Churn, Moves, Rebalance, Striping, Tops, Failovers, Handovers, DynamoWorkers, Pauses, slowCards, outgrow, badNodes, faultyClocks, smallNodes, upgrades}
	for i, schedule := range families {
		trees := 0
		for seed := range uint64(100) {
			if cfg, _ := schedule(seed, 0); cfg.Tree {
				trees++
			}
		}
		if trees < 35 || trees > 65 {
			t.Errorf("family %d runs the tree in %d of 100 schedules", i, trees)
		}
	}
}

// The same seed generates the same schedule.
func TestScheduleIsDeterministic(t *testing.T) {
	for seed := range uint64(50) {
		a, first := Schedule(seed, 0)
		b, second := Schedule(seed, 0)
		if fmt.Sprint(a) != fmt.Sprint(b) || !slices.Equal(first, second) || len(first) < 10 {
			t.Fatalf("seed %d: %v and %v", seed, first, second)
		}
	}
}

func TestShrink(t *testing.T) {
	var steps []Step
	for i := range 20 {
		steps = append(steps, Step{A: i})
	}
	has := func(steps []Step, a int) bool {
		return slices.ContainsFunc(steps, func(s Step) bool { return s.A == a })
	}
	short := Shrink(steps, 1000, func(s []Step) bool { return has(s, 3) && has(s, 17) })
	if len(short) != 2 {
		t.Errorf("%v", short)
	}
	if none := Shrink(steps[:1], 10, func([]Step) bool { return true }); len(none) > 0 {
		t.Errorf("%v", none)
	}
	if again := Shrink(steps, 3, func([]Step) bool { return true }); len(again) >= len(steps) {
		t.Errorf("%v", again)
	}
}
