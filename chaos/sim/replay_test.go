//go:build !race

package sim

import (
	"fmt"
	"os/exec"
	"regexp"
	"strings"
	"sync"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/testtier"
)

// traceLine matches the output of -sim.trace for a run that followed its seed.
var traceLine = regexp.MustCompile(`(?m)^trace of (\w+), seed (\d+), run 0: (\{Exact:true .*), log (\w+)$`)

type familySeed struct{ test, seed string }

// digests describe a run. A run without logging has an empty log.
type digests struct{ outcome, log string }

// traces runs the replay build, and returns the digests of its schedules.
func traces(t *testing.T, program string, args ...string) map[familySeed]digests {
	out, err := exec.CommandContext(t.Context(), program, append(args, "-sim.trace", "-sim.shrink=0")...).Output()
	if err != nil {
		t.Errorf("%s: %v\n%s", args, err, traceLine.ReplaceAll(out, nil))
	}
	all := map[familySeed]digests{}
	for _, m := range traceLine.FindAllStringSubmatch(string(out), -1) {
		all[familySeed{m[1], m[2]}] = digests{m[3], m[4]}
	}
	return all
}

// A schedule has the same report and the same number of goroutine switches within a batch, alone, and alone with logging.
// The long tier runs over 100 schedules, and also compares their logs with those of a batch.
func TestReplay(t *testing.T) {
	testtier.System.Require(t)
	program := buildEdited(t, nil)
	t.Parallel()
	seeds := testtier.Long.Size(2, 7)
	batch := []string{"-test.run=" + familyTests, "-sim.seed=1", fmt.Sprint("-sim.seeds=", seeds)}
	var loggedBatch map[familySeed]digests
	var logging sync.WaitGroup
	if testtier.Long.Runs() {
		logging.Go(func() { loggedBatch = traces(t, program, append(batch, "-sim.log")...) })
	}
	quiet := traces(t, program, batch...)
	logging.Wait()
	if want := seeds * len(strings.Split(familyTests, "|")); len(quiet) != want {
		t.Fatalf("%d schedules have followed their seeds, want %d", len(quiet), want)
	}
	for s, want := range quiet {
		t.Run(s.test+"-"+s.seed, func(t *testing.T) {
			t.Parallel()
			one := []string{"-test.run=^" + s.test + "$", "-sim.seed=" + s.seed}
			if alone := traces(t, program, one...)[s]; alone != want {
				t.Errorf("%v within a batch, and %v alone", want, alone)
			}
			logged := traces(t, program, append(one, "-sim.log")...)[s]
			if logged.outcome != want.outcome {
				t.Errorf("%s within a batch, and %s alone with logging", want.outcome, logged.outcome)
			}
			if loggedBatch != nil && logged != loggedBatch[s] {
				t.Errorf("with logging: %v within a batch, and %v alone", loggedBatch[s], logged)
			}
		})
	}
}

// The commands that a failure prints, for the whole schedule and for its fewest steps, repeat it at the first try.
func TestFailureRepeats(t *testing.T) {
	testtier.Long.Require(t)
	const mutant = "plan.placesWithoutRoom"
	program := buildEdited(t, mutants)
	t.Parallel()
	failure := regexp.MustCompile(`(?s)fails with (\d+) of its (\d+) steps:\s+([^\n]+).*?again: make sim-replay TEST=(\w+) SIM_ARGS='([^']+)'`)
	var out []byte
	var reports [][]string
	for seed := 1; len(reports) == 0 && seed <= 50; seed++ {
		out, _ = runEdited(t, program, mutant, "-test.run=^TestSmallNodes$", fmt.Sprint("-sim.seed=", seed))
		reports = failure.FindAllStringSubmatch(string(out), -1)
	}
	if len(reports) != 2 || reports[1][1] == reports[1][2] {
		t.Fatalf("want a failure, and the same with fewer steps; got\n%s", out)
	}
	for _, report := range reports {
		text, test, args := report[3], report[4], strings.Fields(report[5])
		again, _ := runEdited(t, program, mutant, append(args, "-test.run=^"+test+"$")...)
		if !strings.Contains(string(again), text) {
			t.Errorf("%s: want %q, got\n%s", args, text, again)
		}
	}
}
