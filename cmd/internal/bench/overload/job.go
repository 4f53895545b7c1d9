package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sync/errgroup"

	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/limited"
)

// job is the work of one hub process: a trial or a search on one cluster.
type job struct {
	limited.Config
	Name    string
	Verbose bool
	Trial   *trialSpec  `json:",omitempty"`
	Search  *searchSpec `json:",omitempty"`
}

// result is what a job leaves in its directory.
type result struct {
	Name     string
	Findings []finding
	Capacity *capacity    `json:",omitempty"`
	Surge    *surgeResult `json:",omitempty"`
	Timeline limited.Timeline

	critical int // statuses during a surge
	impaired []int
	leaves   bool         // the impaired node
	halted   map[int]bool // nodes whose process or disk the row holds up, and that may therefore count as dead
}

// finding is a figure, and whether it fails its check.
type finding struct {
	Check, Text string
	Failed      bool
}

func (r *result) add(check string, ok bool, format string, args ...any) {
	r.Findings = append(r.Findings, finding{check, fmt.Sprintf(format, args...), !ok})
}

// failures returns the names of the failed checks.
func (r *result) failures() (checks []string) {
	for _, f := range r.Findings {
		if f.Failed {
			checks = append(checks, f.Check)
		}
	}
	return checks
}

func (r *result) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "\n%s\n", r.Name)
	for _, f := range r.Findings {
		fmt.Fprintf(&b, "  %-4s %-9s %s\n", map[bool]string{true: "FAIL"}[f.Failed], f.Check, f.Text)
	}
	return b.String()
}

// runJobs runs each job in its own namespaces, and prints its findings when it ends.
func (o *options) runJobs(ctx context.Context, jobs []job, parallel int) []result {
	results := make([]result, len(jobs))
	var group errgroup.Group
	group.SetLimit(parallel)
	for i, j := range jobs {
		j.Dir, j.Verbose = filepath.Join(j.Dir, j.Name), o.verbose
		group.Go(func() error {
			if j.Trial != nil && rows[j.Trial.Row].threads > 0 { // these run one at a time
				j.Trial.Reference = latestReference(jobs[:i], results)
			}
			r := &results[i]
			r.Name = j.Name
			if err := j.runInHub(ctx, r); err != nil {
				r.add("run", false, "%v", err)
			}
			if ctx.Err() == nil {
				fmt.Print(r)
			}
			return nil
		})
	}
	_ = group.Wait() // errors are findings
	return results
}

func (j job) runInHub(ctx context.Context, r *result) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	for j.Trial != nil && j.Trial.Quota > 0 && len(j.Cgroups) < rows[j.Trial.Row].hosts {
		cgroup, err := rig.NewCPUQuota(j.Trial.Quota)
		if err != nil {
			return err
		}
		defer cgroup.Remove()
		j.Cgroups = append(j.Cgroups, cgroup)
	}
	path := filepath.Join(j.Dir, "job.json")
	if err := errors.Join(os.Mkdir(j.Dir, 0o755), writeJSON(path, j)); err != nil {
		return err
	}
	if err := rig.RunHub(ctx, path); err != nil {
		return err
	}
	return readJSON(filepath.Join(j.Dir, "result.json"), r)
}

// serveJob is the main function of a hub.
func serveJob(ctx context.Context, path string) error {
	var j job
	if err := readJSON(path, &j); err != nil {
		return err
	}
	file, err := os.Create(filepath.Join(j.Dir, "timeline.txt"))
	if err != nil {
		return err
	}
	defer file.Close()
	out := io.Writer(file)
	if j.Verbose {
		out = io.MultiWriter(file, os.Stdout)
	}
	r := &result{Name: j.Name}
	if j.Trial != nil {
		err = j.Trial.run(ctx, j.Config, out, r)
	} else {
		err = j.Search.run(ctx, j.Config, out, r)
	}
	if len(r.Timeline) == 0 {
		return err
	}
	if err != nil {
		r.add("run", false, "%v", err)
	}
	fmt.Fprint(file, r)
	return errors.Join(writeJSON(filepath.Join(j.Dir, "result.json"), r),
		os.WriteFile(filepath.Join(j.Dir, "timeline.svg"), timelineChart(j.Name, r.Timeline), 0o644))
}

func writeJSON(path string, value any) error {
	raw, err := json.Marshal(value)
	if err != nil {
		return err
	}
	return os.WriteFile(path, raw, 0o644)
}

func readJSON(path string, value any) error {
	raw, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	return json.Unmarshal(raw, value)
}
