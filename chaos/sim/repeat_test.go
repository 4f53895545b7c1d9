package sim

import (
	"crypto/sha256"
	"flag"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/kvcluster/kvcluster/chaos/internal/replay"
)

var (
	flagRun    = flag.Uint64("sim.run", 0, "which interleaving of a schedule to run; only the replay build repeats one")
	flagRuns   = flag.Uint64("sim.runs", 1, "how many interleavings of a family's schedule to try, from -sim.run on")
	flagOmit   = flag.String("sim.omit", "", "the steps to leave out of a family's schedule, such as 0,3,4")
	flagShrink = flag.Int("sim.shrink", 200, "how many shorter schedules may be tried after a failure")
	flagTrace  = flag.Bool("sim.trace", false, "print a digest of each run of a family's schedule")
)

const (
	// runBits separates the interleavings of one seed from those of the next.
	runBits = 20
	// shrinkRuns is the number of interleavings in which a shorter schedule is tried. Removing a step changes all later choices.
	shrinkRuns = 3
	// searchRuns is the number of interleavings that are suggested for a failure which does not repeat exactly.
	searchRuns = 500
)

// execute runs one interleaving of a schedule.
func execute(t *testing.T, cfg Config, steps []Step, run uint64) (r Report, trace replay.Trace) {
	trace = replay.Run(cfg.Seed<<runBits+run, func() {
		synctest.Test(t, func(*testing.T) { r = Run(cfg, steps) })
	})
	return r, trace
}

// inBubble is synctest.Test for a scenario. It follows -sim.run.
func inBubble(t *testing.T, scenario func(*testing.T)) {
	noteScenario(t)
	replay.Run(*flagRun, func() { synctest.Test(t, scenario) })
}

// notedScenarios has the tests for which noteScenario has been called.
var notedScenarios sync.Map

// noteScenario makes a test of the replay build print its command if it fails.
func noteScenario(t *testing.T) {
	if _, noted := notedScenarios.LoadOrStore(t, true); noted || !replay.Enabled() {
		return
	}
	t.Cleanup(func() {
		if t.Failed() {
			t.Log("again: " + replayCommand(t, fmt.Sprint("-sim.run=", *flagRun)))
		}
	})
}

func replayCommand(t *testing.T, args ...string) string {
	test, _, _ := strings.Cut(t.Name(), "/")
	return fmt.Sprintf("make sim-replay TEST=%s SIM_ARGS='%s'", test, strings.Join(args, " "))
}

// attempt is one interleaving of some steps of a family's schedule.
type attempt struct {
	cfg   Config
	all   []Step // as the family drew them
	steps []Step // those that run
	run   uint64
}

// omitted returns the value of -sim.omit that selects a.steps.
func (a attempt) omitted() string {
	var numbers []string
	rest := a.steps
	for i, s := range a.all {
		if len(rest) > 0 && rest[0] == s {
			rest = rest[1:]
		} else {
			numbers = append(numbers, strconv.Itoa(i))
		}
	}
	return strings.Join(numbers, ",")
}

// without returns the steps that a value of -sim.omit leaves.
func without(all []Step, omit string) (steps []Step, _ error) {
	omitted := map[int]bool{}
	for number := range strings.FieldsFuncSeq(omit, func(r rune) bool { return r == ',' }) {
		i, err := strconv.Atoi(number)
		if err != nil || i < 0 || i >= len(all) {
			return nil, fmt.Errorf("invalid step %q in -sim.omit: expected numbers below %d", number, len(all))
		}
		omitted[i] = true
	}
	for i, s := range all {
		if !omitted[i] {
			steps = append(steps, s)
		}
	}
	return steps, nil
}

// command returns the command that repeats the attempt, or that searches for its failure if the run was not exact.
func (a attempt) command(t *testing.T, exact bool) string {
	args := []string{fmt.Sprint("-sim.seed=", a.cfg.Seed)}
	if *flagSteps != 0 {
		args = append(args, fmt.Sprint("-sim.steps=", *flagSteps))
	}
	if omitted := a.omitted(); omitted != "" {
		args = append(args, "-sim.omit="+omitted)
	}
	if !exact {
		return replayCommand(t, append(args, fmt.Sprint("-sim.runs=", searchRuns))...)
	}
	return replayCommand(t, append(args, fmt.Sprint("-sim.run=", a.run), "-sim.shrink=0")...)
}

// execute runs the attempt, and prints what the flags ask for.
func (a attempt) execute(t *testing.T) (Report, replay.Trace) {
	if replay.Enabled() && testing.Verbose() { // after a crash, deploy/sim.sh shows the last of these lines
		fmt.Println("begins:", a.command(t, true))
	}
	log := sha256.New()
	if print := a.cfg.Log; print != nil && *flagTrace && replay.Enabled() {
		a.cfg.Log = func(line string) {
			log.Write([]byte(line))
			print(line)
		}
	}
	r, trace := execute(t, a.cfg, a.steps, a.run)
	if *flagTrace {
		report := sha256.Sum256(fmt.Appendf(nil, "%+v", r))
		fmt.Printf("trace of %s, seed %d, run %d: %+v, report %.8x, log %.8x\n", t.Name(), a.cfg.Seed, a.run, trace, report, log.Sum(nil))
	}
	return r, trace
}

// trySeed runs the interleavings of a seed's schedule that the flags select, up to the first failure.
func trySeed(t *testing.T, schedule family, seed uint64) (total Counts, passed bool) {
	var a attempt
	a.cfg, a.all = schedule(seed, *flagSteps)
	a.cfg.Log = testLog()
	var err error
	a.steps, err = without(a.all, *flagOmit)
	if err != nil {
		t.Fatal(err)
	}
	for i := range *flagRuns {
		a.run = *flagRun + i
		r, trace := a.execute(t)
		total.Add(r.Counts)
		if len(r.Failures) == 0 {
			continue
		}
		text := a.describe(t, r, trace)
		if trace.Exact && *flagShrink > 0 {
			fmt.Fprintln(os.Stderr, text) // at once, because shrinking may take minutes
			shortest, r, trace := a.shrink(t, r, trace)
			text = shortest.describe(t, r, trace)
		}
		t.Error(text)
		return total, false
	}
	return total, true
}

// describe returns the report on a failure. Its steps can be pasted into a named test.
func (a attempt) describe(t *testing.T, r Report, trace replay.Trace) string {
	var text strings.Builder
	fmt.Fprintf(&text, "%s, seed %d, fails with %d of its %d steps:\n", t.Name(), a.cfg.Seed, len(a.steps), len(a.all))
	for _, line := range slices.Concat(r.Failures, r.Lines) {
		fmt.Fprintf(&text, "  %s\n", line)
	}
	fmt.Fprintf(&text, "%+v\n", a.cfg)
	for _, s := range a.steps {
		fmt.Fprintf(&text, "  %#v,\n", s)
	}
	if trace.Exact {
		return text.String() + "again: " + a.command(t, true)
	}
	return text.String() + "this run did not follow its seed; to search for one that does: " + a.command(t, false)
}

// shrink returns the attempt with the fewest steps that fails in the same way, and its outcome.
func (a attempt) shrink(t *testing.T, r Report, trace replay.Trace) (attempt, Report, replay.Trace) {
	a.cfg.Log = nil
	kind := kindOfFailure(r)
	Shrink(a.steps, *flagShrink, func(steps []Step) bool {
		shorter := a
		shorter.steps = steps
		for i := range uint64(shrinkRuns) {
			shorter.run = a.run + i
			shorterReport, shorterTrace := shorter.execute(t)
			if shorterTrace.Exact && kindOfFailure(shorterReport) == kind {
				a, r, trace = shorter, shorterReport, shorterTrace
				return true
			}
		}
		return false
	})
	return a, r, trace
}

// plainWord matches a word without digits. Times, numbers and the names of nodes and engines have some.
var plainWord = regexp.MustCompile(`\b[A-Za-z]+\b`)

// kindOfFailure returns the first words of the first failure, which name its check. It returns "" if there is none.
func kindOfFailure(r Report) string {
	if len(r.Failures) == 0 {
		return ""
	}
	return strings.Join(plainWord.FindAllString(r.Failures[0], 3), " ")
}

func TestOmittedSteps(t *testing.T) {
	_, all := Schedule(1, 6)
	for _, omit := range []string{"", "0", "1,2,5", "0,1,2,3,4,5"} {
		steps, err := without(all, omit)
		if got := (attempt{all: all, steps: steps}).omitted(); err != nil || got != omit {
			t.Errorf("%q: got %q, %v", omit, got, err)
		}
	}
	for _, omit := range []string{"6", "-1", "join"} {
		if _, err := without(all, omit); err == nil {
			t.Errorf("%q is accepted", omit)
		}
	}
}

func TestScriptRunsEveryFamily(t *testing.T) {
	script, err := os.ReadFile("../../deploy/sim.sh")
	if err != nil || !strings.Contains(string(script), familyTests) {
		t.Errorf("deploy/sim.sh does not run %s: %v", familyTests, err)
	}
}
