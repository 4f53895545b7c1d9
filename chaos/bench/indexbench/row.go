package indexbench

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"runtime/pprof"
	"slices"
	"strings"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/meter"
	"github.com/kvcluster/kvcluster/chaos/bench/report"
)

// Row is one workload and its measures.
type Row struct {
	Name  string // in --only and in file names
	Title string
	// Arms, if any, are interleaved, each in its own process. QuickArms, if set, replaces them in the
	// short form.
	Arms, QuickArms []string
	Measures        []report.Measure
	run             func(*bencher)
	// derive computes the figures of one repetition from the results of all arms. If it is nil, the
	// first arm's figures are used.
	derive func(arms map[string]Result) report.Figures
}

// Rows returns all rows, in the order in which they are shown.
func Rows() []Row {
	return []Row{
		oplistRow(), laneRow(), contentionRow(), holesRow(), decodeRow(), pageRow(),
		bigRow(), clearingRow(), stalledRow(), shallowRow(), wideRow(), lanesRow(), replayRow(),
	}
}

// Job is one repetition of one arm of a row. Its JSON form is the input of a child process.
type Job struct {
	Row   string `json:"row"`
	Arm   string `json:"arm,omitempty"`   // one of Row.Arms
	Tape  string `json:"tape,omitempty"`  // file of the op list
	Trace string `json:"trace,omitempty"` // file of requests; empty = generated
	Quick bool   `json:"quick,omitempty"` // the short form
	// CPUProfile, if set, is the file for a profile of the measured part.
	CPUProfile string `json:"cpu_profile,omitempty"`
}

// Result is the outcome of a Job. Its JSON form is the output of a child process.
type Result struct {
	Figures map[string]float64 `json:"figures"`
	// Inputs describes the workload.
	Inputs string `json:"inputs"`
	// Invalid, if set, is the reason to discard this repetition.
	Invalid string `json:"invalid,omitempty"`
	// Run is set by the op list row.
	Run *Run `json:"run,omitempty"`
}

// bencher gives a row its job and clock, and collects its Result. Only one goroutine uses it at a
// time.
type bencher struct {
	*bench.Scenario
	job          Job
	clock        meter.TickClock
	result       Result
	profileTaken bool // the profile has been written
}

// RunJob runs a job in this process.
func RunJob(ctx context.Context, j Job) (Result, error) {
	return bench.Result(ctx, func(s *bench.Scenario) Result {
		b := &bencher{Scenario: s, job: j, clock: meter.NewTickClock(), result: Result{Figures: report.Figures{}}}
		bench.Must(selectRows([]string{j.Row}))[0].run(b)
		return b.result
	})
}

// selectRows returns the named rows, or all rows if only is empty.
func selectRows(only []string) ([]Row, error) {
	err := bench.Among("row", bench.Map(Rows(), func(r Row) string { return r.Name }), only...)
	return slices.DeleteFunc(Rows(), func(r Row) bool { return !bench.Selects(only, r.Name) }), err
}

func (b *bencher) inputs(format string, args ...any) { b.result.Inputs = fmt.Sprintf(format, args...) }

func (b *bencher) set(key string, v float64) { b.result.Figures[key] = v }

// latencies sets key.p50 and key.p99, in ns, of samples in ticks.
func (b *bencher) latencies(key string, samples []uint32) {
	p := b.clock.Percentiles(samples, 50, 99)
	b.set(key+".p50", p[0])
	b.set(key+".p99", p[1])
}

// ratios sets prefix+"p50.ratio" and prefix+"p99.ratio" to one key's latencies over another's.
func (b *bencher) ratios(prefix, key, over string) {
	for _, p := range []string{"p50", "p99"} {
		b.set(prefix+p+".ratio", b.result.Figures[prefix+key+"."+p]/b.result.Figures[prefix+over+"."+p])
	}
}

// choose returns short if the job is quick, and full otherwise.
func (b *bencher) choose(full, short int) int {
	if b.job.Quick {
		return short
	}
	return full
}

// tape maps the job's op list.
func (b *bencher) tape() *Tape { return OpenTape(b.job.Tape) }

// wrong fails the row.
func wrong(format string, args ...any) { bench.Require(false, bench.ErrWrongAnswers, format, args...) }

// cpuOf returns the process's CPU seconds during some steps.
func cpuOf(steps func()) float64 {
	from := meter.ProcessCPU()
	steps()
	return (meter.ProcessCPU() - from).Seconds()
}

// profiled is cpuOf, under the CPU profiler if the job requests a profile. Only the first call is profiled.
func (b *bencher) profiled(steps func()) float64 {
	if b.job.CPUProfile != "" && !b.profileTaken {
		b.profileTaken = true
		file := bench.Must(os.Create(b.job.CPUProfile))
		b.Cleanup(func() { bench.Check(file.Close()) })
		bench.Check(pprof.StartCPUProfile(file))
		defer pprof.StopCPUProfile()
	}
	return cpuOf(steps)
}

// pinned takes steps on a thread of its own, on the nth allowed core.
func (b *bencher) pinned(core int, steps func()) (wait func()) {
	return b.Go(func() {
		runtime.LockOSThread() // the thread ends with the goroutine
		meter.PinThread(core)
		steps()
	})
}

// Spawner runs a job in a new process and returns its Result as JSON.
type Spawner func(ctx context.Context, j Job) ([]byte, error)

// Self returns a Spawner that starts this program again with args; the program must then call ServeJob.
func Self(args ...string) Spawner { return Command(append([]string{"/proc/self/exe"}, args...)...) }

// Command returns a Spawner that runs a program with the job on its standard input.
func Command(words ...string) Spawner {
	return func(ctx context.Context, j Job) ([]byte, error) {
		in, _ := json.Marshal(j) // strings and flags
		cmd := exec.CommandContext(ctx, words[0], words[1:]...)
		var out, errs bytes.Buffer
		cmd.Stdin, cmd.Stdout, cmd.Stderr = bytes.NewReader(in), &out, &errs
		if err := cmd.Run(); err != nil {
			return nil, fmt.Errorf("%s %s: %w: %s", j.Row, j.Arm, err, strings.TrimSpace(errs.String()))
		}
		return out.Bytes(), nil
	}
}

// ServeJob is the child process's side of a Spawner: it reads a Job from r and writes the Result to w.
func ServeJob(ctx context.Context, r io.Reader, w io.Writer) error {
	return bench.Try(func() {
		var j Job
		bench.Check(json.NewDecoder(r).Decode(&j))
		bench.Check(json.NewEncoder(w).Encode(bench.Must(RunJob(ctx, j))))
	})
}

// Do runs a job and decodes its result.
func (s Spawner) Do(ctx context.Context, j Job) (Result, error) {
	var r Result
	raw, err := s(ctx, j)
	if err != nil {
		return r, err
	}
	if err := json.Unmarshal(raw, &r); err != nil {
		return r, fmt.Errorf("%s %s: result %q: %w", j.Row, j.Arm, raw, err)
	}
	return r, nil
}
