package fleetbench

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/kvcluster/kvcluster/cmd/internal/bench"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/compare"
)

// ErrBlamed reports that the measured program has blamed a healthy node. Measure returns the report with it.
var ErrBlamed = fmt.Errorf("%w: a healthy node was blamed", bench.ErrCluster)

// Measure runs every size with fresh processes, in interleaved repetitions.
func Measure(ctx context.Context, c Config) (*Report, error) {
	if err := c.Validate(); err != nil {
		return nil, err
	}
	var arms []arm
	for _, workers := range c.Workers {
		for _, prompts := range c.prompts() { // the programs of one size run back to back
			arms = append(arms, arm{program: c.Program, workers: workers, prompts: prompts})
			if c.Baseline != "" {
				arms = append(arms, arm{program: c.Baseline, baseline: true, workers: workers, prompts: prompts})
			}
		}
	}
	runs := make([][]*fleetRun, len(arms))
	var blamed []error
	for _, i := range compare.Interleave(c.Repeat, len(arms)) {
		run := &fleetRun{arm: arms[i], cfg: &c}
		runs[i] = append(runs[i], run)
		var err error
		if run.keep, err = keepDirectory(c.Keep, run.arm, len(runs[i])); err == nil {
			err = run.measure(ctx)
		}
		if err != nil {
			return nil, fmt.Errorf("%s with %d workers: %w", run.program, run.workers, err)
		}
		if len(run.blamed) > 0 && !run.baseline {
			blamed = append(blamed, fmt.Errorf("%w (workers: %v):\n%s", ErrBlamed, run.arm, strings.Join(run.blamed, "\n")))
		}
	}
	return newReport(runs), errors.Join(blamed...)
}

// keepDirectory creates a new directory for one run, if root is set.
func keepDirectory(root string, a arm, repetition int) (string, error) {
	if root == "" {
		return "", nil
	}
	name := fmt.Sprintf("%d-%s-%d", a.workers, a.prompts, repetition)
	if a.baseline {
		name += "-baseline"
	}
	if err := os.MkdirAll(root, 0o755); err != nil {
		return "", err
	}
	dir := filepath.Join(root, name)
	if err := os.Mkdir(dir, 0o755); err != nil { // profiles of two runs must not mix
		return "", fmt.Errorf("%w; give --keep a new directory", err)
	}
	return dir, nil
}
