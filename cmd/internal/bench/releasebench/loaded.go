package releasebench

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/bench"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/compare"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/harness"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/transport"
)

const (
	// sampledWorkers have the prompts of the queries.
	sampledWorkers = 5
	// eventRequests is the requests that each worker of a group serves in one run of events.
	eventRequests = 4
	// A cluster that holds stripedBlocks, twice the default of --stripe-from, is measured once no node has
	// more than maxImbalance times the mean. Before that, fewer queries need an RPC.
	stripedBlocks, maxImbalance = 100_000, 1.25
)

// loaded is a cluster with default settings, whose workers have full caches.
type loaded struct {
	*compare.PacedArm
	http      http.Client
	idleCores float64
	cases     []pacedfleet.Case
	table     *api.RankTable
	nextGroup int     // the first worker of the next run of events
	total     reading // at the latest scrape
}

// reading has the index reads of all nodes, and those that were RPCs. It omits hedges.
type reading struct{ reads, rpcs float64 }

// run has the figures of one measurement, per query or block operation.
type run struct {
	cpu time.Duration
	reading
	bytes   float64
	partial float64 // percent
}

func load(ctx context.Context, b *compare.Bench, arm string, nodes int, fleet pacedfleet.Config) (*loaded, error) {
	a, err := b.StartPacedWithDefaults(ctx, arm, nodes, fleet)
	if err != nil {
		return nil, err
	}
	l := &loaded{PacedArm: a, http: http.Client{Transport: &http.Transport{}, Timeout: time.Minute}}
	if err := bench.Await(ctx, harness.DrainTimeout, func() error { return l.settled(ctx) }); err != nil {
		l.close()
		return nil, err
	}
	return l, nil
}

func (l *loaded) close() {
	if l != nil {
		l.http.CloseIdleConnections()
		l.Close()
	}
}

// settled returns nil if the nodes hold the fleet's blocks in equal shares.
func (l *loaded) settled(ctx context.Context) error {
	replicas := min(compare.PacedReplicas, len(l.Nodes))
	if err := l.Alive(); err != nil {
		return bench.Final(err)
	}
	each, sum, err := l.HeldBlocks(ctx)
	switch {
	case err != nil:
		return err
	case sum < uint64(replicas*l.Fleet.Held()):
		return fmt.Errorf("%w: the nodes hold %d blocks, expected %d replicas of %d", bench.ErrWrongAnswers, sum, replicas, l.Fleet.Held())
	case l.Fleet.Held() >= stripedBlocks && float64(slices.Max(each)) > maxImbalance*float64(sum)/float64(len(each)):
		return fmt.Errorf("%w: the nodes hold %v blocks", bench.ErrCluster, each)
	}
	return harness.Balanced(ctx, l.Nodes, replicas)
}

// measureIdle sets the idle CPU of clusters to its median in a few short windows.
func measureIdle(ctx context.Context, window time.Duration, clusters ...*loaded) error {
	const windows, maxWindow = 3, 100 * time.Millisecond
	var nodes []*harness.Node
	for _, l := range clusters {
		nodes = append(nodes, l.Nodes...)
	}
	cores := make([][]float64, len(clusters))
	for range windows {
		used, err := harness.UsageOf(nodes, func() error { return transport.Sleep(ctx, min(window, maxWindow)) })
		if err != nil {
			return err
		}
		for i, l := range clusters {
			var cpu time.Duration
			for _, each := range used.Each[:len(l.Nodes)] {
				cpu += each
			}
			cores[i] = append(cores[i], cpu.Seconds()/used.Wall.Seconds())
			used.Each = used.Each[len(l.Nodes):]
		}
	}
	for i, l := range clusters {
		l.idleCores = slices.Sorted(slices.Values(cores[i]))[windows/2]
	}
	return nil
}

// busyCPU returns the CPU that work adds to that of the idle nodes.
func (l *loaded) busyCPU(work func() error) (time.Duration, error) {
	used, err := harness.UsageOf(l.Nodes, work)
	idle := time.Duration(l.idleCores * float64(used.Wall))
	return used.CPU - min(idle, used.CPU/2), err // a burst in the idle windows must not make work look free
}

// awaitQuiet waits until the nodes have finished what no response has waited for.
func (l *loaded) awaitQuiet(ctx context.Context) error {
	const window, maxWindows, busyCores = 20 * time.Millisecond, 250, 0.2
	for range maxWindows {
		_, cores, err := l.CoresOf(func() error { return transport.Sleep(ctx, window) })
		if err != nil || cores < l.idleCores+busyCores {
			return err
		}
	}
	return nil
}

// runEvents has the next group of workers serve requests without pauses.
func (l *loaded) runEvents(ctx context.Context) (run, error) {
	from := l.nextGroup
	to := min(from+compare.PacedGroup, l.Fleet.Workers)
	l.nextGroup = to % l.Fleet.Workers
	operations := 0
	cpu, err := l.busyCPU(func() error {
		for range eventRequests {
			for i := from; i < to; i++ {
				operations += l.Fleet.Complete(i)
			}
		}
		if err := l.AwaitMarker(ctx, l.Fleet.Mark(from, to), to-from); err != nil {
			return err
		}
		return l.awaitQuiet(ctx) // for the other replica
	})
	return run{cpu: cpu / time.Duration(operations)}, err
}

// prepareQueries has the sampled workers serve new conversations. tokens is the length of all prompts; 0 = various.
func (l *loaded) prepareQueries(ctx context.Context, tokens int) error {
	l.cases = nil
	for k := range sampledWorkers {
		i := k * l.Fleet.Workers / sampledWorkers
		if tokens == 0 {
			l.cases = append(l.cases, l.Fleet.NewCases(i)...)
		} else {
			l.cases = append(l.cases, l.Fleet.NewCaseOf(i, tokens))
		}
		if err := l.AwaitMarker(ctx, l.Fleet.Mark(i, i+1), 1); err != nil {
			return err
		}
	}
	if err := bench.Await(ctx, harness.DrainTimeout, func() error { return l.settled(ctx) }); err != nil {
		return err
	}
	_, err := l.newReads(ctx)
	return err
}

// newReads returns the reads since the last call.
func (l *loaded) newReads(ctx context.Context) (reading, error) {
	counters, err := harness.CountersOf(ctx, l.Nodes)
	before := l.total
	l.total = reading{}
	for _, c := range counters {
		l.total.reads += c.LocalReads + c.RemoteReads - c.Hedges
		l.total.rpcs += c.RemoteReads - c.Hedges
	}
	return reading{l.total.reads - before.reads, l.total.rpcs - before.rpcs}, err
}

// querier sends a cluster's cases in one dialect.
type querier struct {
	*loaded
	dialect  *dialect
	requests []request
	sent     int
	perQuery reading
	// checked has the last right response to each case. An equal one needs no decoding.
	checked [][]byte
}

func (l *loaded) querier(d *dialect) (*querier, error) {
	q := &querier{loaded: l, dialect: d, checked: make([][]byte, len(l.cases))}
	for i := range l.cases {
		r, err := d.request(&l.cases[i], l.Fleet.Engine)
		if err != nil {
			return nil, err
		}
		q.requests = append(q.requests, r)
	}
	return q, nil
}

// response is that to the case with the index of.
type response struct {
	of      int
	body    []byte
	partial bool
}

// sendPasses sends all cases until the nodes have used that much CPU, so that a busy machine does not shorten the run.
// If queries are so slow that one pass takes much more, the next run continues it.
func (q *querier) sendPasses(ctx context.Context, least time.Duration) (responses []response, err error) {
	const slowPass = 200 * time.Millisecond
	var used time.Duration
	for used < least+slowPass && (used < least || len(responses)%len(q.cases) != 0) {
		one, err := harness.UsageOf(q.Nodes, func() error {
			next, err := q.send(ctx)
			responses = append(responses, next)
			return err
		})
		if err != nil {
			return nil, err
		}
		used += one.CPU
	}
	return responses, nil
}

// warmUp makes a run whose CPU does not count. Only it counts the reads, because the garbage of a scrape
// would be collected during the next run.
func (q *querier) warmUp(ctx context.Context, least time.Duration) error {
	_, runErr := q.run(ctx, least)
	sum, err := q.newReads(ctx)
	q.perQuery = reading{sum.reads / float64(q.sent), sum.rpcs / float64(q.sent)}
	return errors.Join(runErr, err)
}

// run measures sendPasses, and checks the responses.
func (q *querier) run(ctx context.Context, least time.Duration) (r run, err error) {
	var responses []response
	partial := 0
	r.cpu, err = q.busyCPU(func() (err error) {
		responses, err = q.sendPasses(ctx, least)
		for _, response := range responses {
			if response.partial {
				partial++
			}
		}
		if err != nil || partial == 0 {
			return err
		}
		return q.awaitQuiet(ctx) // an owner completes a read that has timed out
	})
	if err != nil {
		return r, err
	}
	n := float64(len(responses))
	r.cpu /= time.Duration(len(responses))
	r.reading = q.perQuery
	r.partial = 100 * float64(partial) / n
	for _, response := range responses {
		r.bytes += float64(len(response.body)) / n
		if err := q.check(response); err != nil {
			return r, err
		}
	}
	return r, nil
}

func (q *querier) send(ctx context.Context) (response, error) {
	of, pass := q.sent%len(q.cases), q.sent/len(q.cases)
	q.sent++
	r := q.requests[of]
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, q.Nodes[(of+pass)%len(q.Nodes)].URL+r.path, bytes.NewReader(r.body))
	if err != nil {
		return response{}, err
	}
	req.Header.Set("Content-Type", r.contentType)
	if q.dialect.compact {
		req.Header.Set("Accept", api.CompactScores)
		if q.table != nil {
			req.Header.Set(api.RankTableHeader, strconv.FormatUint(q.table.ID, 10))
		}
	}
	res, err := q.http.Do(req)
	if err != nil {
		return response{}, err
	}
	defer res.Body.Close()
	body := bytes.NewBuffer(make([]byte, 0, len(q.checked[of])+bytes.MinRead))
	if _, err := body.ReadFrom(res.Body); err != nil {
		return response{}, err
	}
	if res.StatusCode != http.StatusOK {
		return response{}, fmt.Errorf("%w: a query got status %d: %.200q", bench.ErrCluster, res.StatusCode, body)
	}
	got := response{of: of, body: body.Bytes(), partial: res.Header.Get("X-Kvcluster-Partial") != ""}
	if bytes.Equal(got.body, q.checked[of]) {
		got.body = q.checked[of] // a long run must not keep every copy
	}
	return got, nil
}

func (q *querier) check(r response) error {
	if r.partial || bytes.Equal(r.body, q.checked[r.of]) {
		return nil
	}
	found, err := q.dialect.parse(r.body, &q.table)
	if err != nil {
		return fmt.Errorf("%w: %w", bench.ErrWrongAnswers, err)
	}
	if err := q.dialect.check(found, &q.cases[r.of], q.Fleet.Workers); err != nil {
		return err
	}
	q.checked[r.of] = r.body
	return nil
}

// hasChecked reports whether any response was complete and right.
func (q *querier) hasChecked() bool {
	return slices.ContainsFunc(q.checked, func(body []byte) bool { return body != nil })
}
