package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/driver"
	"github.com/kvcluster/kvcluster/chaos/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/chaos/bench/report"
	"github.com/kvcluster/kvcluster/chaos/rig"
)

const (
	promptTokens = 13_600 // the mean
	// A worker's cache holds cacheSeconds of the highest load so far, and at least minCacheTokens. Other prompts scale that.
	minCacheTokens, cacheSeconds = 131_072, 10
)

// job is the work of one hub process: a trial or a search on one cluster.
type job struct {
	Name, Binary, Dir string
	NodeFlags         []string
	Limits            driver.Limits
	Fleet             pacedfleet.Config
	Decodes           int // batches of one block after each prompt
	Verbose           bool
	Trial             *trialSpec  `json:",omitempty"`
	Search            *searchSpec `json:",omitempty"`
}

// repetition returns the job with its nth seed.
func (j job) repetition(name string, n uint64) job {
	j.Fleet.Seed += n
	j.Name = fmt.Sprintf("%s-seed%d", name, j.Fleet.Seed)
	return j
}

// open starts the first nodes and the fleet, whose prompts have a mean length. The load is then zero.
func (j *job) open(s *bench.Scenario, nodes, tokens int, out io.Writer) *driver.Traffic {
	c := driver.Start(s, driver.Config{
		Command: []string{j.Binary}, Dir: j.Dir, Flags: j.NodeFlags, Limits: &j.Limits, Watch: true,
		Timeout: 2 * time.Minute, RequestTimeout: driver.ProbeTimeout,
	}, nodes)
	fleet := j.Fleet
	fleet.PromptBlocks = tokens / fleet.PageSize
	fleet.Capacity = minCacheTokens * tokens / promptTokens / fleet.PageSize
	fleet.Batches = 1 + j.Decodes
	fleet.Libzmq, fleet.Host = true, rig.Hub.IP()
	t := c.OpenFleet(fleet).Play(out)
	t.CacheSeconds = cacheSeconds
	if fleet.Serve {
		t.StartProxy()
	}
	return t
}

// finish saves the views of the nodes, and returns how often they cleared a worker for lost events.
func finish(t *driver.Traffic) (losses int) {
	t.LimitCPU(0)
	for _, n := range slices.DeleteFunc(t.Nodes(), (*driver.Node).Leaving) {
		losses += t.SaveView(n)
	}
	return losses
}

// result is what a job leaves in its directory.
type result struct {
	Name string
	report.Findings
	Capacity *capacity    `json:",omitempty"`
	Surge    *surgeResult `json:",omitempty"`
	Timeline driver.Timeline

	critical int // statuses during a surge
	impaired []int
	leaves   bool         // the impaired node
	halted   map[int]bool // nodes whose process or disk the row holds up, and that may therefore count as dead
}

func (r *result) String() string { return fmt.Sprintf("\n%s\n%s", r.Name, r.Lines()) }

// try makes the failure of some steps a finding.
func (r *result) try(steps func()) {
	if err := bench.Try(steps); err != nil && !errors.Is(err, errNoRecovery) {
		r.Add("run", false, "%v", err)
	}
}

// runJobs runs each job in its own namespaces, and prints its findings when it ends.
func runJobs(s *bench.Scenario, jobs []job, parallel int, verbose bool) []result {
	results := make([]result, len(jobs))
	s.Each(len(jobs), parallel, func(i int) {
		j, r := jobs[i], &results[i]
		j.Dir, j.Verbose = filepath.Join(j.Dir, j.Name), j.Verbose || verbose
		if j.Trial != nil && rows[j.Trial.Row].threads > 0 { // these run one at a time
			j.Trial.Reference = latestReference(jobs[:i], results)
		}
		r.Name = j.Name
		r.try(func() { j.runInHub(s, r) })
		if s.Err() == nil {
			fmt.Print(r)
		}
	})
	return results
}

func (j job) runInHub(ctx context.Context, r *result) {
	for j.Trial != nil && j.Trial.Quota > 0 && len(j.Limits.Cgroups) < rows[j.Trial.Row].hosts {
		cgroup := bench.Must(rig.NewCPUQuota(j.Trial.Quota))
		defer cgroup.Remove()
		j.Limits.Cgroups = append(j.Limits.Cgroups, cgroup)
	}
	bench.Check(os.Mkdir(j.Dir, 0o755))
	write(j.Dir, "job.json", bench.Must(json.Marshal(j)))
	bench.Check(rig.RunHub(ctx, filepath.Join(j.Dir, "job.json")))
	readJSON(filepath.Join(j.Dir, "result.json"), r)
}

// serveJob is the main function of a hub.
func serveJob(ctx context.Context, path string) error {
	return bench.Run(ctx, func(s *bench.Scenario) {
		var j job
		readJSON(path, &j)
		file := bench.Must(os.Create(filepath.Join(j.Dir, "timeline.txt")))
		defer file.Close()
		out := io.Writer(file)
		if j.Verbose {
			out = io.MultiWriter(file, os.Stdout)
		}
		r := &result{Name: j.Name}
		if j.Trial != nil {
			j.runTrial(s, out, r)
		} else {
			j.runSearch(s, out, r)
		}
		fmt.Fprint(file, r)
		write(j.Dir, "result.json", bench.Must(json.Marshal(r)))
		if len(r.Timeline) > 0 {
			write(j.Dir, "timeline.svg", r.Timeline.Chart(j.Name))
		}
	})
}

func write(dir, name string, content []byte) {
	bench.Check(os.WriteFile(filepath.Join(dir, name), content, 0o644))
}

func readJSON(path string, value any) {
	bench.Check(json.Unmarshal(bench.Must(os.ReadFile(path)), value))
}
