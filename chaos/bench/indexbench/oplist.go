package indexbench

import (
	"fmt"
	"maps"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/meter"
	"github.com/kvcluster/kvcluster/chaos/bench/report"
	"github.com/kvcluster/kvcluster/chaos/oplist"
	"github.com/kvcluster/kvcluster/indexer/reference"
	"github.com/kvcluster/kvcluster/indexer/tree"
)

// RowOplist is the name of the row that applies the op list.
const RowOplist = "oplist"

// arm is one index under test. One goroutine uses it.
type arm interface {
	// query scores a prompt in the index's own form, which rows then expands.
	query(locals []uint64)
	rows() []reference.Row
	store(worker uint32, hasParent bool, parent uint64, locals, keys []uint64)
	remove(worker uint32, keys []uint64)
	// ahead prefetches for the next event.
	ahead(worker uint32, hasParent bool, parent uint64, keys []uint64)
	counts() (held, distinct uint64)
	mappedBytes() float64 // in use outside the Go heap
	parts() map[string]uint64
	// trim does a node's idle-time maintenance. It counts toward the CPU time.
	trim()
	close()
}

// Run is the outcome of one pass over an op list in one process.
type Run struct {
	Arm       string      `json:"arm"`
	Rows      uint64      `json:"rows"`
	DepthSum  uint64      `json:"depth_sum"`
	RowHash   report.Hex  `json:"row_hash"`
	Held      uint64      `json:"held"`
	Distinct  uint64      `json:"distinct"`
	BlockOps  int         `json:"block_ops"`
	CPU       float64     `json:"cpu_seconds"`
	PerCPU    float64     `json:"block_ops_per_cpu_second"`
	QueryNs   Percentiles `json:"query_ns"`
	BytesHeld Bytes       `json:"bytes_per_held_block"`
	// Parts has bytes per held block: those in use by purpose, and those reserved from the kernel.
	Parts map[string]float64 `json:"bytes_by_part,omitempty"`
}

// Percentiles of a latency, in nanoseconds.
type Percentiles struct {
	P50 float64 `json:"p50"`
	P99 float64 `json:"p99"`
}

// Bytes is memory per held block, excluding the op list. Live is memory in use, and RSS is the growth
// of the resident set.
type Bytes struct {
	Live float64 `json:"live"`
	RSS  float64 `json:"rss"`
}

// Arms of the op list row.
const (
	ArmKVCluster = "kvcluster"
	ArmBaseline  = "baseline"
)

// newArm returns an empty index of one of the two kinds.
func newArm(name string, workers int) arm {
	bench.Check(bench.Among("arm", []string{ArmKVCluster, ArmBaseline}, name))
	if name == ArmBaseline {
		return newBaseline(workers)
	}
	// The other indexes are single processes, so the lane is that of a standalone node.
	return newIndexArmOn(openLaneWith(tree.LaneConfig{OmitEngines: true}), workers)
}

// profilePasses is the number of passes in a profile, because one pass yields only a few dozen
// samples.
const profilePasses = 8

// runOplist applies the job's tape once. The parent process verifies the result with Run.Check.
func runOplist(b *bencher) {
	tape, passes := b.tape(), 1
	if b.job.CPUProfile != "" {
		passes = profilePasses
	}
	var r Run
	b.profiled(func() {
		for range passes {
			r = passOplist(b, tape)
		}
	})
	b.result.Run = &r
	b.inputs("%d ops, %d block ops, %d workers", tape.Len(), tape.BlockOps(), tape.Workers())
	b.set("rate", r.PerCPU)
	b.set("query.p50", r.QueryNs.P50)
	b.set("query.p99", r.QueryNs.P99)
	b.set("live", r.BytesHeld.Live)
	b.set("rss", r.BytesHeld.RSS)
}

func passOplist(b *bencher, tape *Tape) Run {
	samples := make([]uint32, 0, tape.Queries())
	before := meter.TakeMemory()
	a := newArm(b.job.Arm, tape.Workers())
	var ans oplist.Answers
	cpu := meter.ProcessCPU()
	var op oplist.Op
	for i := range tape.Len() {
		tape.At(i, &op)
		switch op.Kind {
		case oplist.Query:
			t := meter.Ticks()
			a.query(op.Contents)
			samples = append(samples, meter.Since(t))
			for _, r := range a.rows() {
				ans.Add(op.Request, uint32(r.Slot), r.Depth)
			}
		case oplist.Stored:
			prefetchNext(a, tape, i+1)
			a.store(op.Worker, op.HasParent, op.Parent, op.Contents, op.Keys)
		case oplist.Removed:
			prefetchNext(a, tape, i+1)
			a.remove(op.Worker, op.Keys)
		}
	}
	a.trim()
	seconds := (meter.ProcessCPU() - cpu).Seconds()
	grown := before.Growth()
	held, distinct := a.counts()
	p := b.clock.Percentiles(samples, 50, 99)
	r := Run{
		Arm: b.job.Arm, Rows: ans.Rows, DepthSum: ans.DepthSum, RowHash: report.Hex(ans.Hash), Held: held, Distinct: distinct,
		BlockOps: tape.BlockOps(), CPU: seconds, PerCPU: float64(tape.BlockOps()) / seconds,
		QueryNs:   Percentiles{p[0], p[1]},
		BytesHeld: Bytes{Live: livePerBlock(a, grown), RSS: grown.Resident / float64(held)},
		Parts:     map[string]float64{},
	}
	for name, n := range a.parts() {
		r.Parts[name] = float64(n) / float64(held)
	}
	a.close()
	return r
}

// prefetchNext prefetches the first event at or after operation i.
func prefetchNext(a arm, tape *Tape, i int) {
	var op oplist.Op
	for ; i < tape.Len(); i++ {
		if tape.At(i, &op); op.Kind != oplist.Query {
			a.ahead(op.Worker, op.HasParent, op.Parent, op.Keys)
			return
		}
	}
}

// Answers holds the expected results of an op list.
type Answers struct {
	oplist.Answers
	Held, Distinct int
	Checksum       uint64
}

// ExpectedAnswers computes a list's results with the reference model. It compares them with the
// published results in known, if there are any.
func ExpectedAnswers(l *oplist.List, known oplist.Known) (Answers, error) {
	t := l.Totals()
	a := Answers{l.Expected(), t.Held, t.Distinct, t.Checksum}
	if k := known.Answers; k != (oplist.Answers{}) && k != a.Answers {
		return a, fmt.Errorf("%w: the model says %+v, published are %+v", bench.ErrWrongAnswers, a.Answers, k)
	}
	if k := known.Totals; known.Complete && (k.Checksum != t.Checksum || k.Held != t.Held || k.BlockOps() != t.BlockOps()) {
		return a, fmt.Errorf("%w: the list has checksum %#x, %d held; published are %#x, %d", bench.ErrWrongAnswers, t.Checksum, t.Held, k.Checksum, k.Held)
	}
	return a, nil
}

// Check returns an error that wraps bench.ErrWrongAnswers if the run's results differ from want.
func (r *Run) Check(want Answers) error {
	got := Answers{oplist.Answers{Rows: r.Rows, DepthSum: r.DepthSum, Hash: uint64(r.RowHash)}, int(r.Held), int(r.Distinct), want.Checksum}
	if got != want {
		return fmt.Errorf("%w: %s answers %+v, want %+v", bench.ErrWrongAnswers, r.Arm, got, want)
	}
	return nil
}

// Check is Run.Check for a result of the op list row.
func (r *Result) Check(want Answers) error {
	if r.Run == nil {
		return fmt.Errorf("%w: none", bench.ErrWrongAnswers)
	}
	return r.Run.Check(want)
}

// deriveOplist returns kvcluster's figures, the baseline's rate, and the ratio of the two rates.
func deriveOplist(arms map[string]Result) map[string]float64 {
	out := maps.Clone(arms[ArmKVCluster].Figures)
	if b, ok := arms[ArmBaseline].Figures["rate"]; ok {
		out["baseline"], out["ratio"] = b, out["rate"]/b
	}
	return out
}

func oplistRow() Row {
	return Row{
		Name: RowOplist, Title: "common op list, translator and tree", Arms: []string{ArmKVCluster, ArmBaseline}, run: runOplist, derive: deriveOplist,
		Measures: []report.Measure{
			{Key: "rate", Title: "block ops per CPU-second", Unit: "M/s", HigherIsBetter: true, AtLeast: 30e6, Aim: 45e6, Scale: 1e6, Prototype: "26"},
			{Key: "ratio", Title: "over the baseline", Unit: "x", HigherIsBetter: true, AtLeast: 7, Aim: 10},
			{Key: "query.p50", Title: "query p50", Unit: "ns", AtLeast: 550, Aim: 400, Prototype: "590"},
			{Key: "query.p99", Title: "query p99", Unit: "ns", AtLeast: 4000, Aim: 2500, Prototype: "4300"},
			{Key: "live", Title: "live bytes per held block", Unit: "B", AtLeast: 32, Aim: 27, Prototype: "28-33"},
			{Key: "rss", Title: "resident bytes per held block", Unit: "B", AtLeast: 36, Aim: 30, Prototype: "33-38"},
			{Key: "baseline", Title: "baseline: block ops per CPU-second", Unit: "M/s", HigherIsBetter: true, Scale: 1e6},
		},
	}
}
