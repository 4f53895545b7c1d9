package bench

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/chaos/oplist"
)

// PeerConfig says what MeasurePeer or MeasureRealtime compares.
type PeerConfig struct {
	Ours     []string // starts kvcluster: the words before "serve"
	Baseline []string // starts another kvcluster; nil = none
	Python   string   // an interpreter that has Dynamo's indexer
	Chain    string   // the program built from chaos/oplist/chain
	Trace    string   // empty = generated
	Only     []string // names of rows; empty = all whose peer is given
	Repeat   int
	Quick    bool // small inputs and short waits
	Progress func(string)
	FleetLoad
}

// peerRow is one comparison; its last arm is the peer. prepare makes its inputs and returns one repetition.
type peerRow struct {
	Row
	prepare func(context.Context, *peerBench) (peerRepetition, error)
}

// peerRepetition measures the arms in the given order. It returns figures named "ARM.KEY".
type peerRepetition func(ctx context.Context, arms []string) (map[string]float64, error)

// Arms of the comparison.
const (
	armOne    = "kvcluster"
	armThree  = "kvcluster3"
	armDynamo = "dynamo"
	armChain  = "chain"
)

// compared lists a figure of an arm, that of the peer, and their ratio, which has the target.
func compared(arm, peer, key, title, unit string, higherIsBetter bool, must, aim float64) []Measure {
	return []Measure{
		{Key: arm + "." + key, Title: title + ", " + arm, Unit: unit},
		{Key: peer + "." + key, Title: title + ", " + peer, Unit: unit},
		{Key: arm + "." + key + ".ratio", Title: title + ", " + arm + " over " + peer, Unit: "x", HigherIsBetter: higherIsBetter, AtLeast: must, Aim: aim},
	}
}

func peerRows() []peerRow {
	two := []string{armOne, armDynamo}
	rate := func(must, aim float64) []Measure {
		return compared(armOne, armDynamo, "rate", "block operations", "M/CPU-s", true, must, aim)
	}
	lag := compared(armThree, armDynamo, "p50", "p50", "ms", false, 4, 2)
	return []peerRow{
		fleetRow("realtime", "real-time ingest and queries", armDynamo, prepareBesideDynamo, ingestFigures(0, 0, 0)...),
		{Row{Name: "block16", Title: "saturated ingest, block size 16", Arms: two,
			Measures: append(rate(7, 12), compared(armOne, armDynamo, "rss", "RSS per held block", "B", false, 0.25, 0.15)...)}, prepareBlock16},
		{Row{Name: "page1", Title: "saturated ingest, page size 1", Arms: two, Measures: rate(6, 10)}, preparePage1},
		{Row{Name: "decode", Title: "decode batches, 2,000 per second", Arms: two, Measures: rate(2, 4)}, prepareDecode},
		{Row{Name: "hashes", Title: "a 128k-token query by hashes", Arms: two, Measures: compared(armOne, armDynamo, "cpu", "CPU", "us", false, 0.5, 0.25)}, prepareHashes},
		{Row{Name: "lag", Title: "publish to visible at 400 batches per second", Arms: []string{armOne, armThree, armDynamo},
			Measures: append(compared(armOne, armDynamo, "p50", "p50", "ms", false, 1.5, 1), lag[0], lag[2])}, prepareLag},
		chainRow("chain", oplist.Config{Copies: 4, Workers: 128, Capacity: 8192}),
		chainRow("chain-small", oplist.Config{Copies: 1, Workers: 16, Capacity: 2048}),
	}
}

// peerBench is what the rows share.
type peerBench struct {
	PeerConfig
	dir    string
	inputs string // of the row that was prepared last
	// afterRow stops what the repetitions of the current row share.
	afterRow []func()
	doing    string // the row and repetition, for progress
}

// stage reports progress within a repetition.
func (b *peerBench) stage(name string) {
	if b.Progress != nil {
		b.Progress(b.doing + name)
	}
}

// size returns full, or quick in the short form.
func (b *peerBench) size(full, quick int) int {
	if b.Quick {
		return quick
	}
	return full
}

// MeasurePeer gives kvcluster and another indexer the same input in interleaved runs of fresh
// processes. An answer of either that differs from the reference model is an error. If rows fail,
// the report has the others.
func MeasurePeer(ctx context.Context, c PeerConfig) (*Report, error) {
	rows, err := c.selectRows()
	if err == nil && slices.ContainsFunc(rows, func(r peerRow) bool { return r.peer() == armDynamo }) {
		err = onlyLoopback()
	}
	if err != nil {
		return nil, err
	}
	return c.measure(ctx, "peer", rows)
}

func (c PeerConfig) measure(ctx context.Context, name string, rows []peerRow) (*Report, error) {
	if err := c.Validate(); err != nil {
		return nil, err
	}
	dir, err := os.MkdirTemp("", "kvcluster-"+name+"-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	b := &peerBench{PeerConfig: c, dir: dir}
	report := &Report{Name: name, Time: time.Now().UTC().Truncate(time.Second), Host: thisHost(), Trace: c.Trace, Generated: c.Trace == "", Quick: c.Quick, Repeat: c.Repeat}
	var failed []error
	for _, row := range rows {
		if ctx.Err() != nil {
			break
		}
		if r, err := b.measureRow(ctx, row); err != nil {
			failed = append(failed, fmt.Errorf("%s: %w", row.Name, err))
		} else {
			report.Rows = append(report.Rows, r)
		}
	}
	return report, errors.Join(append(failed, ctx.Err())...)
}

// measureRow measures all arms in every repetition, each time starting with the next.
func (b *peerBench) measureRow(ctx context.Context, row peerRow) (RowReport, error) {
	defer b.endRow()
	b.doing = row.Name + ": "
	b.stage("inputs")
	repetition, err := row.prepare(ctx, b)
	if err != nil {
		return RowReport{}, err
	}
	s := rowState{row: row.Row, repeat: b.Repeat, figures: map[string][]float64{}}
	for rep := range b.Repeat {
		b.doing = fmt.Sprintf("%s: repetition %d of %d ", row.Name, rep+1, b.Repeat)
		b.stage("")
		first := rep % len(row.Arms)
		figures, err := repetition(ctx, slices.Concat(row.Arms[first:], row.Arms[:first]))
		if err != nil {
			return RowReport{}, fmt.Errorf("repetition %d: %w", rep+1, err)
		}
		s.addCompared(figures)
	}
	s.inputs = b.inputs
	return s.report(), nil
}

func (b *peerBench) endRow() {
	for _, stop := range b.afterRow {
		stop()
	}
	b.afterRow = nil
}

// addCompared adds the figures of one repetition, and their ratios to the peer's in that repetition.
func (s *rowState) addCompared(figures map[string]float64) {
	peer := s.row.peer()
	for name, v := range figures {
		s.figures[name] = append(s.figures[name], v)
		if arm, key, _ := strings.Cut(name, "."); arm != peer && figures[peer+"."+key] != 0 {
			s.figures[name+".ratio"] = append(s.figures[name+".ratio"], v/figures[peer+"."+key])
		}
	}
}

func (r *Row) peer() string { return r.Arms[len(r.Arms)-1] }

func (c *PeerConfig) selectRows() (rows []peerRow, err error) {
	programs := map[string]struct{ flag, path string }{armDynamo: {"--python", c.Python}, armChain: {"--chain", c.Chain}}
	for _, row := range peerRows() {
		program, named := programs[row.peer()], slices.Contains(c.Only, row.Name)
		if named && program.path == "" {
			return nil, fmt.Errorf("%w: row %s needs %s", ErrJob, row.Name, program.flag)
		}
		if named || len(c.Only) == 0 && program.path != "" {
			rows = append(rows, row)
		}
	}
	if err := checkRowNames(c.Only, peerRows(), func(r peerRow) string { return r.Name }); err != nil {
		return nil, err
	}
	if len(rows) == 0 {
		return nil, fmt.Errorf("%w: no peer to compare with; give --python, --chain or both", ErrJob)
	}
	return rows, nil
}

func checkRowNames[R any](only []string, rows []R, nameOf func(R) string) error {
	var names []string
	for _, row := range rows {
		names = append(names, nameOf(row))
	}
	for _, name := range only {
		if !slices.Contains(names, name) {
			return fmt.Errorf("%w: unknown row %q; the rows are %s", ErrJob, name, strings.Join(names, ", "))
		}
	}
	return nil
}

// onlyLoopback refuses a machine on which Dynamo's indexer, which always listens on all
// addresses, could be reached from outside.
func onlyLoopback() error {
	interfaces, err := net.Interfaces()
	if err != nil {
		return err
	}
	for _, i := range interfaces {
		if i.Flags&net.FlagUp != 0 && i.Flags&net.FlagLoopback == 0 {
			return fmt.Errorf("%w: Dynamo's indexer would listen on %s; use `make bench-peer`, which creates a network namespace", ErrJob, i.Name)
		}
	}
	return nil
}
