package overflow

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/cmd/internal/bench"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/transport"
)

const (
	mib = 1 << 20
	// runaway is the multiple of its budget at which a node is ended, to protect the machine.
	runaway = 2
	// progressSeconds separates two lines of progress.
	progressSeconds = 10
)

// trial is one run of a row.
type trial struct {
	Config
	name   string
	dynamo bool
	fit    *capacity // shared by the rows of a format
	out    io.Writer

	ctx      context.Context
	abort    context.CancelCauseFunc
	began    time.Time
	watching sync.WaitGroup
	launcher rig.Launcher
	fleet    *pacedfleet.Fleet
	tokens   []uint32 // of the latest query
	lastBeat time.Time
	prompts  int // published by fillSome

	findings, failed           []string
	queries, checked, examples int
	marked                     int           // of checked
	longestLag                 time.Duration // that ask waited for
	quarantined                atomic.Bool

	mu    sync.Mutex // guards out, changes of Budget, and the fields below
	nodes []*node    // in service
	all   []*node    // every process so far
}

// run calls the row, adds the findings that all rows have, and ends the nodes and the fleet.
func (t *trial) run(ctx context.Context, row func(*trial) error) error {
	if err := os.MkdirAll(t.Dir, 0o755); err != nil {
		return err
	}
	// The deadline also ends a write to a node that has stopped reading.
	ctx, cancel := context.WithTimeout(ctx, t.Duration+6*t.Timeout)
	defer cancel()
	t.ctx, t.abort = context.WithCancelCause(ctx)
	t.began = time.Now()
	err := row(t)
	err = cmp.Or(context.Cause(t.ctx), err)
	for _, n := range t.serving() {
		err = cmp.Or(err, n.save(t.ctx, t.Dir))
	}
	t.abort(nil)
	t.watching.Wait()
	if err == nil {
		t.findCommon()
	}
	for _, n := range t.all {
		n.Kill()
	}
	for _, n := range t.all {
		err = errors.Join(err, os.RemoveAll(filepath.Join(t.Dir, n.Name))) // snapshots are large
	}
	if t.fleet != nil {
		t.fleet.Close()
	}
	return err
}

// beside returns a trial with the same settings, for a measurement whose findings are discarded.
func (t *trial) beside(name string) *trial {
	other := &trial{Config: t.Config, name: t.name + "-" + name, dynamo: t.dynamo, fit: t.fit, out: t.out}
	other.Dir = filepath.Join(t.Dir, name)
	return other
}

func (t *trial) findCommon() {
	var peak, cleared float64
	var cpu time.Duration
	for _, n := range t.all {
		peak, cleared, cpu = max(peak, n.peak), cleared+n.cleared, cpu+n.cpu
	}
	t.find("high", t.checked > 0, "none of %d scores was too high", t.checked) // ask ends the run at the first
	t.note("marks", "%d of them were marked; the longest wait for a late event took %.1f s", t.marked, t.longestLag.Seconds())
	t.find("cleared", cleared == 0, "%.0f of %d workers; %d dumps were served", cleared, t.fleet.Workers, t.fleet.DumpsServed())
	t.find("quarantine", !t.quarantined.Load(), "a node was quarantined: %v", t.quarantined.Load())
	t.findPeak(peak)
	t.note("cost", "%.0f s, and %.0f CPU seconds of the nodes", time.Since(t.began).Seconds(), cpu.Seconds())
}

func (t *trial) findPeak(peak float64) {
	if t.Budget == 0 {
		t.note("memory", "peak RSS %.0f MiB", peak/mib)
		return
	}
	t.find("memory", peak <= float64(t.Budget), "peak RSS %.0f MiB, with a budget of %d MiB", peak/mib, t.Budget/mib)
}

// find records the result of a check.
func (t *trial) find(check string, ok bool, format string, args ...any) {
	verdict := "pass"
	if !ok {
		verdict, t.failed = "FAIL", append(t.failed, check)
	}
	t.findings = append(t.findings, fmt.Sprintf("  %s %-10s %s", verdict, check, fmt.Sprintf(format, args...)))
}

// note records a figure that has no limit.
func (t *trial) note(name, format string, args ...any) {
	t.findings = append(t.findings, fmt.Sprintf("       %-10s %s", name, fmt.Sprintf(format, args...)))
}

func (t *trial) logf(format string, args ...any) {
	t.mu.Lock()
	defer t.mu.Unlock()
	fmt.Fprintf(t.out, "%s %s: %s\n", time.Now().Format(time.TimeOnly), t.name, fmt.Sprintf(format, args...))
}

func (t *trial) await(what string, try func() error) error {
	if err := bench.Await(t.ctx, t.Timeout, try); err != nil {
		return fmt.Errorf("wait for %s: %w", what, err)
	}
	return nil
}

// watch samples a node every second until it is out of service, and ends the trial if the node fails.
func (t *trial) watch(n *node) {
	for second := 1; transport.Sleep(t.ctx, time.Second) == nil; second++ {
		err, resident := n.Alive(), n.Memory("VmRSS")
		t.mu.Lock()
		budget, serving := t.Budget, slices.Contains(t.nodes, n)
		t.mu.Unlock()
		switch {
		case !serving:
			return
		case err != nil:
			t.abort(err)
		case budget > 0 && resident > runaway*float64(budget):
			t.abort(fmt.Errorf("%s was ended at an RSS of %.0f MiB, with a budget of %d MiB", n.Name, resident/mib, budget/mib))
		}
		var members []api.Member
		_ = n.HTTP.Get(t.ctx, "/members", nil, &members) // the queries show a node that does not respond
		if slices.ContainsFunc(members, func(m api.Member) bool { return m.Quarantine.Cause != "" }) {
			t.quarantined.Store(true)
		}
		if second%progressSeconds == 0 {
			if s, err := n.status(t.ctx); err == nil {
				t.logf("%s holds %.2f M blocks in %.0f MiB, peak %.0f MiB", n.Name, float64(s.Index.Held.Total())/1e6, resident/mib, n.Memory("VmHWM")/mib)
			}
		}
	}
}
