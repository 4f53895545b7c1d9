// Package runner injects seeded faults into clusters of real processes (chaos/run/README.md).
//
// Run starts one hub process per cluster. The hub owns the cluster's private network
// (package netlab), its nodes and its traffic, and leaves a history for package check.
package runner

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"github.com/kvcluster/kvcluster/chaos/internal/netlab"
	"github.com/kvcluster/kvcluster/chaos/run/internal/check"
)

const (
	maxFaults   = 10_000
	maxClusters = 32
	// maxFailedStarts is the number of clusters in a row that may end without a history.
	maxFailedStarts = 2
)

// Options configures a run.
type Options struct {
	Binary   string   // the kvcluster program
	Dir      string   // an empty directory for logs and histories
	Seed     uint64   // selects the order, targets and durations of the faults
	Faults   int      // in total; 0 = each kind once
	Kinds    []string // nil = all
	Clusters int      // that run at the same time
	// Aftermath follows each fault with a change of leader and a join. Faults does not count those.
	Aftermath bool
}

// Run injects the faults and returns one history per cluster. A cluster that does not recover
// is replaced. An error means that some faults have no history.
func Run(ctx context.Context, o Options) ([]*check.History, error) {
	if o.Faults < 0 || o.Faults > maxFaults || o.Clusters < 1 || o.Clusters > maxClusters {
		return nil, fmt.Errorf("cannot run %d faults on %d clusters: use 0 to %d faults and 1 to %d clusters", o.Faults, o.Clusters, maxFaults, maxClusters)
	}
	units, err := schedule(o.Seed, o.Faults, o.Kinds)
	if err != nil {
		return nil, err
	}
	if o.Aftermath {
		units = withAftermath(units)
	}
	if o.Dir, err = filepath.Abs(o.Dir); err != nil {
		return nil, err
	}
	// Nodes restart throughout the run, so they use a copy that no rebuild can replace.
	program, err := os.ReadFile(o.Binary)
	if err != nil {
		return nil, fmt.Errorf("read the kvcluster binary (make build writes it): %w", err)
	}
	o.Binary = filepath.Join(o.Dir, "kvcluster")
	if err := os.WriteFile(o.Binary, program, 0o755); err != nil {
		return nil, err
	}
	defer os.Remove(o.Binary)

	shares := deal(units, o.Clusters)
	histories, errs := make([][]*check.History, len(shares)), make([]error, len(shares))
	var wg sync.WaitGroup
	for i, share := range shares {
		wg.Go(func() { histories[i], errs[i] = runShare(ctx, o, i+1, share) })
	}
	wg.Wait()
	if errors.Is(errs[0], netlab.ErrPrivileges) {
		return nil, errs[0]
	}
	return slices.Concat(histories...), errors.Join(append(errs, context.Cause(ctx))...)
}

// runShare runs units on one cluster after another, until each unit has begun.
func runShare(ctx context.Context, o Options, number int, units []unit) (out []*check.History, errs error) {
	for attempt, failures := 1, 0; len(units) > 0 && failures < maxFailedStarts && ctx.Err() == nil; attempt++ {
		name := fmt.Sprint("c", number)
		if attempt > 1 {
			name += fmt.Sprint("-", attempt)
		}
		h, err := runHub(ctx, spec{Name: name, Dir: filepath.Join(o.Dir, name), Binary: o.Binary, Seed: units[0][0].Seed, Units: sameSetup(units)})
		if errors.Is(err, netlab.ErrPrivileges) {
			return nil, err
		}
		if err != nil {
			fmt.Println(err)
			errs, failures = errors.Join(errs, err), failures+1
			continue
		}
		out, units, failures = append(out, h), remaining(units, max(1, len(h.Faults))), 0
	}
	return out, errs
}
