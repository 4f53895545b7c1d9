package loadbench

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"time"

	"github.com/prometheus/procfs"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/driver"
	"github.com/kvcluster/kvcluster/chaos/bench/report"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

// Limit says why a load did not hold, or why no higher one was played.
type Limit struct {
	Kind string `json:"kind"`
	Text string `json:"text"`
	// Problems are those of the cluster's status at the end of the step.
	Problems []string `json:"problems,omitempty"`

	behind bool // the generator has not sent the load
}

// The values of Limit.Kind.
const (
	limitQueries   = "queries"
	limitMarks     = "marks"
	limitEvents    = "events"
	limitMemory    = "memory"
	limitGenerator = "generator"
	limitCeiling   = "ceiling"
)

// generatorLimit returns nil unless this process can explain that a step failed. thread is the share of a core that
// its busiest thread has used: a single one sends all events.
func (r *run) generatorLimit(step *Step, phase driver.Timeline, thread float64) *Limit {
	const full, longStall = 0.9, 50 * time.Millisecond
	limit := func(format string, args ...any) *Limit {
		return &Limit{Kind: limitGenerator, Text: fmt.Sprintf(format, args...) + "; the cluster may take more, so use an idle machine, or divide the load among several runs"}
	}
	due := step.Requests * float64(r.Config.batchesPerRequest()) * phase.Seconds()
	sent := float64(report.Sum(bench.Map(phase, func(s driver.Sample) int { return s.Batches })))
	d, stall := phase.Demand(), phase.LongestStall()
	switch {
	case sent+1 < driver.MinPace*due:
		l := limit("the generator sent only %.0f %% of the events", 100*sent/due)
		l.behind = true
		return l
	case phase.FleetCores() >= full*r.Config.Cores:
		return limit("the generator used %.1f of its %.1f cores", phase.FleetCores(), r.Config.Cores)
	case thread >= full:
		return limit("a thread of the generator was %.0f %% busy", 100*thread)
	case stall >= longStall && float64(d.Total()-d.Complete) <= 2*stall.Seconds()*step.Queries: // the queries that it then sent at once
		return limit("the generator stalled for %v", stall.Round(time.Millisecond))
	}
	return nil
}

// clusterLimit describes a step whose queries were not served. A node's own diagnosis comes with it.
func (r *run) clusterLimit(phase driver.Timeline) *Limit {
	l := describeQueries(phase)
	if status, err := driver.Get[api.Status](r, r.cluster.Pick(0), "status"); err == nil { // else the symptom must do
		l.Problems = bench.Map(status.Problems, func(p api.Problem) string { return client.Printable(p.Text) })
	}
	return l
}

// userinfo matches the user and the password of a URL. A query's error names its node's address, and results get shared.
var userinfo = regexp.MustCompile(`://[^/\s]*@`)

func describeQueries(phase driver.Timeline) *Limit {
	d := phase.Demand()
	l := &Limit{Kind: limitQueries, Text: "the nodes served the queries more slowly than they arrived"}
	switch marked := d.Marked + d.Unscored; { // a response without any score is partial too
	case marked > d.Failed:
		return &Limit{Kind: limitMarks, Text: fmt.Sprintf("%.1f %% of the responses were partial or stale", 100*d.Share(marked))}
	case !d.Normal():
		l.Text = fmt.Sprintf("%.1f %% of the queries were refused, failed or timed out", 100*d.Share(d.Failed))
	}
	if i := slices.IndexFunc(phase, func(s driver.Sample) bool { return s.Example != "" }); i >= 0 {
		l.Text += " (" + userinfo.ReplaceAllString(phase[i].Example, "://") + ")"
	}
	return l
}

// threadTimes returns the CPU seconds of this process by thread. It omits what it cannot read.
func threadTimes() map[int]float64 {
	times := map[int]float64{}
	threads, _ := procfs.AllThreads(os.Getpid())
	for _, thread := range threads {
		if stat, err := thread.Stat(); err == nil {
			times[thread.PID] = stat.CPUTime()
		}
	}
	return times
}

func busiestThread(before, after map[int]float64) (seconds float64) {
	for thread := range after {
		seconds = max(seconds, after[thread]-before[thread])
	}
	return seconds
}
