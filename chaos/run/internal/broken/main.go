// Command broken proves that the chaos checks can fail. It builds kvcluster with deliberate
// defects, runs a few faults against each, and requires the matching check to report it.
// `make chaos-broken` runs it from the repository root; arguments select defects by name.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"syscall"

	"github.com/kvcluster/kvcluster/chaos/internal/overlay"
	"github.com/kvcluster/kvcluster/chaos/run/internal/check"
	"github.com/kvcluster/kvcluster/chaos/run/internal/runner"
)

// variable selects a defect in the broken binary. Package rig passes only variables with this prefix to nodes.
const variable = "KVCLUSTER_TEST_DEFECT"

// defect is named after the check that must report it.
type defect struct {
	check          check.Check
	fault          string
	file, old, new string // see overlay.Edit
}

var defects = []defect{
	// The blocks of an engine's earlier run stay indexed.
	{check.TooHigh, "engine-restart", "cluster/stream/stream.go", "sl.clear(cause, why)", "if !MUTANT || cause.Loss() || cause == ingest.CauseRefill { OLD }"},
	// A handover drops the blocks of a worker without replay.
	{check.TooLow, "rolling-restart", "cluster/stream/failover.go", "!sl.hasReplayEndpoint() && !sl.pool.hasMasterURL() && !s.hand.phase.Successor()", "OLD || MUTANT && !sl.hasReplayEndpoint()"},
	// Some registrations are acknowledged without a Raft commit.
	{check.LostRegistration, "kill-one", "cluster/node/clusterbackend.go", "r catalog.Registration) error {", "OLD; if MUTANT && len(r.Worker) == 4 && r.Worker[3] % 2 == 0 { return nil }"},
	// A cleared worker never regains the system prompt.
	{check.NoRecovery, "kill-old-snapshots", "cluster/stream/slot.go", "sl.Advance(seq)", "OLD; if MUTANT && sl.report.Failover.Recent { sl.Rebase(ingest.CacheReplaced) }"},
	// Each engine restart leaves descriptors open.
	{check.Leak, "engine-restart", "cluster/stream/stream.go", "st.seen.Reset()", "OLD; for i := 0; MUTANT && i < 64; i++ { syscall.Dup(2) }"},
	// /status does not report a dead node as a problem.
	{check.SilentStatus, "kill-one", "router/api/problems.go", "case !m.Alive:", "case MUTANT:; OLD"},
}

func edits() []overlay.Edit {
	all := []overlay.Edit{{Mutant: string(check.Leak), File: "cluster/stream/stream.go", Old: "package stream\n", New: "OLD import \"syscall\"\n"}}
	for _, d := range defects {
		all = append(all, overlay.Edit{Mutant: string(d.check), File: d.file, Old: d.old, New: d.new})
	}
	return all
}

func main() {
	runner.ServeHub()
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "chaos-broken:", err)
		os.Exit(1)
	}
}

func run(names []string) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	selected := slices.DeleteFunc(slices.Clone(defects), func(d defect) bool { return len(names) > 0 && !slices.Contains(names, string(d.check)) })
	if len(selected) < len(names) {
		return fmt.Errorf("unknown or repeated name in %q: chaos/run/internal/broken/main.go lists the broken builds", names)
	}
	dir, err := os.MkdirTemp("", "kvcluster-broken-")
	if err != nil {
		return err
	}
	binary, err := build(ctx, dir)
	if err != nil {
		return errors.Join(err, os.RemoveAll(dir))
	}
	for _, d := range selected {
		err = errors.Join(err, d.expose(ctx, binary, filepath.Join(dir, string(d.check))))
	}
	if err != nil {
		return fmt.Errorf("%w\nlogs: %s", err, dir)
	}
	return os.RemoveAll(dir)
}

func build(ctx context.Context, dir string) (string, error) {
	list, err := overlay.Write(dir, ".", variable, edits())
	if err != nil {
		return "", err
	}
	binary := filepath.Join(dir, "kvcluster")
	if out, err := exec.CommandContext(ctx, "go", "build", "-overlay", list, "-o", binary, "./cmd/kvcluster").CombinedOutput(); err != nil {
		return "", fmt.Errorf("build with defects: %w\n%s", err, out)
	}
	return binary, nil
}

// expose runs the defect's fault once and requires its check to fail.
func (d defect) expose(ctx context.Context, binary, dir string) error {
	if err := errors.Join(os.Mkdir(dir, 0o755), os.Setenv(variable, string(d.check))); err != nil {
		return err
	}
	histories, err := runner.Run(ctx, runner.Options{Binary: binary, Dir: dir, Seed: 1, Kinds: []string{d.fault}, Clusters: 1})
	for _, h := range histories {
		for _, v := range check.Verify(h).Violations {
			if v.Check == d.check {
				fmt.Printf("%s: found: %s\n", d.check, v.Text)
				return nil
			}
		}
	}
	return errors.Join(fmt.Errorf("%s: the check did not report its broken build", d.check), err)
}
