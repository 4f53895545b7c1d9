package releasebench

import (
	"bytes"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/compare"
	"github.com/kvcluster/kvcluster/chaos/bench/driver"
	"github.com/kvcluster/kvcluster/chaos/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/chaos/bench/report"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

const (
	// sampledWorkers have the prompts of the queries.
	sampledWorkers = 5
	// eventRequests is the requests that each worker of a group serves in one run of events.
	eventRequests = 4
	// A cluster that holds stripedBlocks, twice the default of --stripe-from, is measured once no node has
	// more than maxImbalance times the mean. Before that, fewer queries need an RPC.
	stripedBlocks, maxImbalance = 100_000, 1.25
	// routerClient is selected like a dialect.
	routerClient = "router"
	// routerQueries are in progress at once. Busy nodes wake less often per query, so a fleet's size shows more.
	routerQueries = 8
)

// loaded is a cluster with default settings, whose workers have full caches.
type loaded struct {
	*compare.Paced
	end       func()
	http      http.Client
	idleCores float64
	cases     []pacedfleet.Case
	table     *api.RankTable
	nextGroup int // the first worker of the next run of events
}

// run has the figures of one measurement, per query or block operation.
type run struct {
	cpu         float64 // seconds
	reads, rpcs float64 // of all nodes, without hedges
	bytes       float64
	partial     float64 // percent
}

// subject is a kind and a size, loaded into each binary.
type subject struct {
	kind
	size
	ours, baseline *loaded // nil if it has failed, or there is none
	wantsBaseline  bool
}

// load loads subjects at the same time. They last as long as b's scenario, or until their end.
func (m *Models) load(b *compare.Bench, subjects ...*subject) {
	b.Stage("load")
	errs := make([]error, 2*len(subjects))
	b.Each(len(errs), len(errs), func(i int) {
		s := subjects[i/2]
		if i%2 == 0 {
			s.ours, errs[i] = m.loadArm(b, s, compare.ArmOne)
		} else if s.wantsBaseline {
			s.baseline, errs[i] = m.loadArm(b, s, compare.ArmRelease)
		}
	})
	b.Failed(errors.Join(errs...))
}

func (m *Models) loadArm(b *compare.Bench, s *subject, arm string) (l *loaded, err error) {
	scope, end := b.Scope()
	err = bench.Try(func() {
		l = &loaded{Paced: b.StartPaced(scope, arm, b.Defaults(arm), s.nodes, m.fleet(s.kind, s.workers)), end: end}
		l.http = http.Client{Transport: &http.Transport{}, Timeout: time.Minute}
		scope.Cleanup(l.http.CloseIdleConnections)
		l.settle()
		if s.replaced {
			l.ReplaceHalf()
		}
		if arm == compare.ArmOne { // an older release has none
			l.awaitDoubts()
		}
	})
	if err != nil {
		end()
		return nil, fmt.Errorf("load %s, %v, %s: %w", s.name, s.size, arm, err)
	}
	return l, nil
}

// present returns the clusters that are not nil.
func present(clusters ...*loaded) []*loaded {
	return slices.DeleteFunc(clusters, func(l *loaded) bool { return l == nil })
}

func (s *subject) end() {
	for _, l := range present(s.ours, s.baseline) {
		l.end()
	}
}

// settle waits until the nodes hold the fleet's blocks in equal shares.
func (l *loaded) settle() {
	c := l.Cluster
	c.AwaitFor(driver.DrainTimeout, "an even cluster", func() error {
		c.AwaitHeld(driver.DrainTimeout, l.Held(), true)
		if l.Held() >= stripedBlocks {
			return c.Even(maxImbalance)
		}
		return c.Balanced()
	})
}

// awaitDoubts waits until responses have a doubt only if the fleet was registered with one.
func (l *loaded) awaitDoubts() {
	l.Cluster.AwaitFor(driver.DrainTimeout, "the fleet's doubts", func() error {
		scores, err := l.Cluster.Pick(0).HTTP.Query(l.Cluster, l.Query(pacedfleet.SystemPrompt()))
		if err != nil {
			return err
		}
		if registered := slices.ContainsFunc(scores.Doubts, func(d api.Doubt) bool { return d.Reason == "untracked_group" }); registered != (l.DoubtEvery > 0) {
			return fmt.Errorf("%d doubts in a response", len(scores.Doubts))
		}
		return nil
	})
}

// measureIdle sets the idle CPU of clusters to its median in a few short windows.
func measureIdle(s *bench.Scenario, window time.Duration, clusters []*loaded) {
	const windows, maxWindow = 3, 100 * time.Millisecond
	s.Each(len(clusters), len(clusters), func(i int) {
		var cores []float64
		for range windows {
			cores = append(cores, clusters[i].Cluster.Idle(min(window, maxWindow)).Cores())
		}
		clusters[i].idleCores = report.Median(cores)
	})
}

// busyCPU returns the CPU seconds that work adds to those of the idle nodes.
func (l *loaded) busyCPU(work func()) float64 {
	used := l.Cluster.Measure(work)
	return used.CPU - min(l.idleCores*used.Wall, used.CPU/2) // a burst in the idle windows must not make work look free
}

// awaitQuiet waits until the nodes have finished what no response has waited for.
func (l *loaded) awaitQuiet() {
	l.Cluster.AwaitQuiet(l.idleCores+0.2, 20*time.Millisecond, 5*time.Second)
}

// runEvents has the next group of workers serve requests without pauses.
func (l *loaded) runEvents() run {
	from := l.nextGroup
	to := min(from+driver.Group, l.Workers)
	l.nextGroup = to % l.Workers
	operations := 0
	cpu := l.busyCPU(func() {
		for range eventRequests {
			for i := from; i < to; i++ {
				operations += l.Complete(i)
			}
		}
		l.MarkGroup(from, to)()
		l.awaitQuiet() // for the other replica
	})
	return run{cpu: cpu / float64(operations)}
}

// prepareQueries has the sampled workers of clusters serve new conversations. tokens is the length of all prompts; 0 = various.
func (m *Models) prepareQueries(s *bench.Scenario, clusters []*loaded, tokens int) {
	for _, l := range clusters {
		l.cases = nil
		for k := range sampledWorkers {
			i := k * l.Workers / sampledWorkers
			if tokens == 0 {
				l.cases = append(l.cases, l.NewCases(i)...)
			} else {
				l.cases = append(l.cases, l.NewCaseOf(i, tokens))
			}
			l.MarkGroup(i, i+1)()
		}
		l.settle()
	}
	measureIdle(s, m.Window, clusters) // it also lets all replicas apply the new conversations
}

// arm is what one cluster does for one line, and its runs.
type arm struct {
	measure func() run
	runs    []run
	err     error // ends the runs
}

// interleave measures all arms in every repetition.
func interleave(repetitions int, arms []*arm) {
	for _, a := range bench.Interleave(repetitions, arms) {
		if a.err == nil {
			a.err = bench.Try(func() { a.runs = append(a.runs, a.measure()) })
		}
	}
}

// queryArm warms a cluster up for a dialect, or for the routers' client. Each run takes at least a window of the nodes' CPU,
// so that a busy machine does not shorten it. Unless mayBePartial is set, the arm fails without a complete response.
func (l *loaded) queryArm(name string, window time.Duration, mayBePartial bool) *arm {
	const warmUpShare = 4
	a := new(arm)
	a.err = bench.Try(func() {
		if name == routerClient {
			index := l.Cluster.RouterClient(time.Minute)
			a.measure = func() run { return l.runAsRouter(index, window) }
			a.measure() // the client learns the nodes, the block size and the rank table
			return
		}
		q := &querier{loaded: l, dialect: &dialects[slices.Index(dialectNames(), name)], checked: make([][]byte, len(l.cases))}
		q.calls = bench.Map(l.cases, func(c pacedfleet.Case) driver.Call { return q.dialect.call(&c, l.Engine) })
		// Only the warm-up counts the reads, because the garbage of a scrape would be collected during the next run.
		before := driver.Scrape(l.Cluster.Nodes()...)
		q.run(window / warmUpShare)
		after, warmUp := driver.Scrape(l.Cluster.Nodes()...), float64(q.sent)
		reads := func(label string) float64 {
			return (after.Sum("reads_total", label) - after.Hedges() - before.Sum("reads_total", label) + before.Hedges()) / warmUp
		}
		a.measure = func() run {
			r := q.run(window)
			r.reads, r.rpcs = reads(""), reads(`where="remote"`)
			anyChecked := slices.ContainsFunc(q.checked, func(body []byte) bool { return body != nil })
			bench.Require(mayBePartial || anyChecked, bench.ErrCluster, "all %d responses were partial", q.sent)
			return r
		}
	})
	return a
}

// querier sends a cluster's cases in one dialect, one at a time.
type querier struct {
	*loaded
	dialect *dialect
	calls   []driver.Call
	sent    int
	// checked has the last right response to each case. An equal one needs no decoding.
	checked [][]byte
}

// response is that to the case with the index of.
type response struct {
	of      int
	body    []byte
	partial bool
}

// run sends all cases until the nodes have used that much CPU, and then checks the responses that are not partial.
// If queries are so slow that one pass takes much more, the next run continues it.
func (q *querier) run(least time.Duration) (r run) {
	const slowPass = 0.2 // seconds
	var responses []response
	cpu := q.busyCPU(func() {
		for left := least.Seconds(); left > 0 || left > -slowPass && len(responses)%len(q.cases) != 0; {
			left -= q.Cluster.Measure(func() { responses = append(responses, q.send()) }).CPU
		}
		if slices.ContainsFunc(responses, func(r response) bool { return r.partial }) {
			q.awaitQuiet() // an owner completes a read that has timed out
		}
	})
	n := float64(len(responses))
	r.cpu = cpu / n
	for _, response := range responses {
		r.bytes += float64(len(response.body)) / n
		if response.partial {
			r.partial += 100 / n
		} else if !bytes.Equal(response.body, q.checked[response.of]) {
			found, err := q.dialect.parse(response.body, &q.table)
			bench.Require(err == nil, bench.ErrWrongAnswers, "%w", err)
			bench.Check(q.dialect.check(found, &q.cases[response.of], q.Workers))
			q.checked[response.of] = response.body
		}
	}
	return r
}

func (q *querier) send() response {
	of, pass := q.sent%len(q.cases), q.sent/len(q.cases)
	q.sent++
	if q.dialect.compact && q.table != nil {
		q.calls[of].Header.Set(api.RankTableHeader, strconv.FormatUint(q.table.ID, 10))
	}
	body := bytes.NewBuffer(make([]byte, 0, len(q.checked[of])+bytes.MinRead))
	res := bench.Must(q.calls[of].Send(q.Cluster, &q.http, q.Cluster.Pick(of+pass).URL, body))
	bench.Require(res.StatusCode == http.StatusOK, bench.ErrCluster, "a query got status %d: %.200q", res.StatusCode, body)
	got := response{of: of, body: body.Bytes(), partial: res.Header.Get("X-Kvcluster-Partial") != ""}
	if bytes.Equal(got.body, q.checked[of]) {
		got.body = q.checked[of] // a long run must not keep every copy
	}
	return got
}

// runAsRouter sends the cases as the proxy and the picker do, until the nodes have used that much CPU. It checks every
// response that is not partial. A refusal, which a busy machine may cause, counts as a partial response.
func (l *loaded) runAsRouter(index *client.Client, least time.Duration) run {
	const round = 50 * routerQueries
	var sent float64
	var partial atomic.Int64
	send := func(i int) {
		c := &l.cases[i%len(l.cases)]
		query := c.Query
		query.Prefixes = true
		scores, err := index.QueryRanks(l.Cluster, query)
		if errors.Is(err, client.ErrOverloaded) || err == nil && scores.Partial {
			partial.Add(1)
			return
		}
		checkRuns(bench.Must(scores, err), c, l.Workers)
	}
	cpu := l.busyCPU(func() {
		for left := least.Seconds(); left > 0; sent += round {
			left -= l.Cluster.Measure(func() { l.Cluster.Each(round, routerQueries, send) }).CPU
		}
	})
	bench.Require(float64(partial.Load()) < sent, bench.ErrCluster, "all %.0f responses were partial", sent)
	return run{cpu: cpu / sent, partial: 100 * float64(partial.Load()) / sent}
}

// checkRuns compares a response with what the fleet's workers hold, at the cost of its runs.
func checkRuns(scores *api.RankScores, c *pacedfleet.Case, workers int) {
	own, listed := driver.PlaceOf(scores, c.Worker), 0
	for i, run := range scores.Runs {
		got := pacedfleet.Holding{Tiers: run.Tiers}
		if scores.Prefixes != nil {
			got.Prefixes = scores.Prefixes[i]
		}
		hasOwn := run.First <= own && own < run.End
		hasOthers := !hasOwn || run.End-run.First > 1
		if hasOwn && got != c.Own || hasOthers && got != c.Others {
			bench.Check(fmt.Errorf("%w: ranks %d to %d have %+v, expected %+v at %d and otherwise %+v", bench.ErrWrongAnswers, run.First, run.End-1, got, c.Own, own, c.Others))
		}
		listed += run.End - run.First
	}
	want := c.Holders(workers, true)
	bench.Require(listed == want, bench.ErrWrongAnswers, "%d workers have a score, expected %d", listed, want)
}
