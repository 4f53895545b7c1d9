package indexbench

import (
	"context"
	"fmt"
	"os"
	"runtime/pprof"

	"github.com/kvcluster/kvcluster/cmd/internal/bench"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/meter"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/report"
)

// Row is one workload and its measures.
type Row struct {
	Name  string // in --only and in file names
	Title string
	// Arms, if any, are interleaved, each in its own process. QuickArms, if set, replaces them in the
	// short form.
	Arms, QuickArms []string
	Measures        []report.Measure
	run             func(*bencher) error
	// derive computes the figures of one repetition from the results of all arms. If it is nil, the
	// first arm's figures are used.
	derive func(arms map[string]Result) map[string]float64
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
	ctx          context.Context
	job          Job
	clock        meter.TickClock
	result       Result
	profileTaken bool // the profile has been written
}

func newBencher(ctx context.Context, j Job) *bencher {
	return &bencher{ctx: ctx, job: j, clock: meter.NewTickClock(), result: Result{Figures: map[string]float64{}}}
}

func (b *bencher) inputs(format string, args ...any) { b.result.Inputs = fmt.Sprintf(format, args...) }

func (b *bencher) set(key string, v float64) { b.result.Figures[key] = v }

// latencies sets key.p50 and key.p99, in ns, of samples in ticks.
func (b *bencher) latencies(key string, samples []uint32) {
	p := b.clock.Percentiles(samples, 50, 99)
	b.set(key+".p50", p[0])
	b.set(key+".p99", p[1])
}

// choose returns short if the job is quick, and full otherwise.
func (b *bencher) choose(full, short int) int {
	if b.job.Quick {
		return short
	}
	return full
}

// profiled runs f, under the CPU profiler if the job requests a profile. Only the first call is
// profiled.
func (b *bencher) profiled(f func() error) (err error) {
	if b.job.CPUProfile == "" || b.profileTaken {
		return f()
	}
	b.profileTaken = true
	w, err := os.Create(b.job.CPUProfile)
	if err != nil {
		return fmt.Errorf("cpu profile: %w", err)
	}
	defer func() {
		if cerr := w.Close(); err == nil && cerr != nil {
			err = fmt.Errorf("cpu profile: %w", cerr)
		}
	}()
	if err := pprof.StartCPUProfile(w); err != nil {
		return fmt.Errorf("cpu profile: %w", err)
	}
	defer pprof.StopCPUProfile()
	return f()
}

// Rows returns all rows, in the order in which they are shown.
func Rows() []Row {
	return []Row{
		oplistRow(), laneRow(), contentionRow(), holesRow(), decodeRow(), pageRow(),
		bigRow(), clearingRow(), stalledRow(), shallowRow(), wideRow(), lanesRow(), replayRow(),
	}
}

// findRow returns the row of a name.
func findRow(name string) (Row, error) {
	for _, r := range Rows() {
		if r.Name == name {
			return r, nil
		}
	}
	return Row{}, fmt.Errorf("%w: row %q", bench.ErrJob, name)
}
