package compare

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/bench/report"
)

// Config configures a comparison.
type Config struct {
	Ours     []string // starts kvcluster: the words before "serve"
	Baseline []string // starts another kvcluster; nil = none
	Python   string   // an interpreter that has Dynamo's indexer
	Chain    string   // the program built from chaos/oplist/chain
	Trace    string   // empty = generated
	Only     []string // names of rows; empty = all that can run
	Arms     []string // names of arms in the served rows; empty = all that can run
	Repeat   int
	Quick    bool // small inputs and short waits
	Progress func(string)
	FleetLoad
	// OwnFirstBlocks begins every prompt of the real-time fleet with its own block, instead of one system prompt.
	OwnFirstBlocks bool
}

// Row is one comparison. Its last arm is the peer. Prepare builds the inputs and returns the
// function that runs one repetition.
type Row struct {
	report.Row
	Prepare func(context.Context, *Bench) (Repetition, error)
}

// Repetition measures the arms in the given order. It returns figures named "ARM.KEY".
type Repetition func(ctx context.Context, arms []string) (map[string]float64, error)

// Names of the arms. ArmOne and ArmThree are this program on one and on three nodes.
const (
	ArmOne          = "kvcluster"
	ArmThree        = "kvcluster3"
	ArmRelease      = "baseline"
	ArmReleaseThree = "baseline3"
	ArmFloor        = "floor"
	ArmDynamo       = "dynamo"
	ArmChain        = "chain"
)

// Measures returns three measures: a figure of an arm, that of the peer, and their ratio, which has
// the target.
func Measures(arm, peer, key, title, unit string, higherIsBetter bool, must, aim float64) []report.Measure {
	return []report.Measure{
		{Key: arm + "." + key, Title: title + ", " + arm, Unit: unit},
		{Key: peer + "." + key, Title: title + ", " + peer, Unit: unit},
		{Key: arm + "." + key + ".ratio", Title: title + ", " + arm + " over " + peer, Unit: "x", HigherIsBetter: higherIsBetter, AtLeast: must, Aim: aim},
	}
}

// Bench is the state that the rows of a comparison share. Rows run one at a time.
type Bench struct {
	Config
	Dir    string
	Inputs string // of the row that was prepared last
	// AfterRow stops what the repetitions of the current row share.
	AfterRow []func()
	doing    string // the row and repetition, for progress
}

// Stage reports progress within a repetition.
func (b *Bench) Stage(name string) {
	if b.Progress != nil {
		b.Progress(b.doing + name)
	}
}

// Size returns full, or quick in the short form.
func (b *Bench) Size(full, quick int) int {
	if b.Quick {
		return quick
	}
	return full
}

// Measure runs the rows and returns a report of the given name. If rows fail, the report has the others.
func (c Config) Measure(ctx context.Context, name string, rows []Row) (*report.Report, error) {
	if err := c.Validate(); err != nil {
		return nil, err
	}
	dir, err := os.MkdirTemp("", "kvcluster-"+name+"-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	b := &Bench{Config: c, Dir: dir}
	result := &report.Report{Name: name, Time: time.Now().UTC().Truncate(time.Second), Host: report.ThisHost(), Trace: c.Trace, Generated: c.Trace == "", Quick: c.Quick, Repeat: c.Repeat}
	var failed []error
	for _, row := range rows {
		if ctx.Err() != nil {
			break
		}
		if r, err := b.measureRow(ctx, row); err != nil {
			failed = append(failed, fmt.Errorf("%s: %w", row.Name, err))
		} else {
			result.Rows = append(result.Rows, r)
		}
	}
	return result, errors.Join(append(failed, ctx.Err())...)
}

// measureRow measures all arms in every repetition, each time starting with the next.
func (b *Bench) measureRow(ctx context.Context, row Row) (report.RowReport, error) {
	defer b.endRow()
	b.doing = row.Name + ": "
	b.Stage("inputs")
	repetition, err := row.Prepare(ctx, b)
	if err != nil {
		return report.RowReport{}, err
	}
	s := report.Series{Row: row.Row, Repeat: b.Repeat, Figures: map[string][]float64{}}
	for rep := range b.Repeat {
		b.doing = fmt.Sprintf("%s: repetition %d of %d ", row.Name, rep+1, b.Repeat)
		b.Stage("")
		first := rep % len(row.Arms)
		figures, err := repetition(ctx, slices.Concat(row.Arms[first:], row.Arms[:first]))
		if err != nil {
			return report.RowReport{}, fmt.Errorf("repetition %d: %w", rep+1, err)
		}
		s.AddCompared(figures)
	}
	s.Inputs = b.Inputs
	return s.Report(), nil
}

func (b *Bench) endRow() {
	for _, stop := range b.AfterRow {
		stop()
	}
	b.AfterRow = nil
}

// Command returns the words that start an arm's kvcluster.
func (b *Bench) Command(arm string) []string {
	if arm == ArmRelease || arm == ArmReleaseThree {
		return b.Baseline
	}
	return b.Ours
}
