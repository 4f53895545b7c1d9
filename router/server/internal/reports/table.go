// Package reports holds what proxies and endpoint pickers report to a node. It is soft state: it
// lives in memory, is bounded, and expires. Only the dependencies of Dynamo's deployments last (deployments.go).
//
// Counts are summed over the routers into steps of ten seconds, by their time of arrival. Load and
// health are kept per router and replaced by each report. A router is in one of these states:
//
//	reporting --silent for vanishAfter--> vanished --forgetAfter--> (forgotten)
//	reporting or vanished --final report, or a new run under its name--> ended --endedFor--> (forgotten)
//
// A newer report returns a router from any state to reporting, so two routers may share a name.
// If the node may have missed a final report, a silent router ends instead of vanishing.
package reports

import (
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

const (
	stepLength   = 10 * time.Second
	windowSteps  = 6
	historySteps = 60

	vanishAfter = 15 * time.Second
	forgetAfter = 5 * time.Minute
	// endedFor is how long the delayed reports of an ended router are still recognized.
	endedFor = time.Minute

	tickEvery = time.Second
	// lossyAfter is the length of a pause or a network partition in which a final report may be lost.
	lossyAfter = 5 * time.Second

	maxRouters = 256
	// maxBytes bounds the ranks, rows and deployments, with their texts. The other constants are upper bounds
	// for one of each, without text.
	maxBytes        = 48 << 20
	rankBytes       = 1432
	rowBytes        = 88
	deploymentBytes = 160
)

type state int

const (
	reporting state = iota
	vanished
	ended
)

type routerKey struct {
	name string
	boot uint64
}

// router is one run of a proxy or picker.
type router struct {
	routerKey
	kind, group, version string
	state                state
	number               uint64    // of its latest report
	reportedAt           time.Time // when that report arrived
	window               window
	clients              clientWindow
	secrets              api.SecretFaults

	// These are zero unless it is reporting.
	ranks, ranksOut, ranksDrained int
	inFlight                      uint64
	rows                          []row // those that are out come first, and then those that say why they are unindexed
	outRows, unindexedRows        int
	deployments                   []api.DeploymentReport
	rowBytes                      int // of rows and deployments
	queueRows                     []queueRow
}

// row is a rank that has load or a doubt, is out or is unindexed at one router.
type row struct {
	rank     *rank
	inFlight uint64
	out      string
	detail   string // the error behind out, or else why the rank is unindexed
	doubt    string // see knownDoubt

	// These are set only for a draining rank.
	conversations uint32
	gradual       bool
	pullSource    bool
}

type rankKey struct {
	group, instance string
	rank            uint32
}

func (k rankKey) bytes() int { return rankBytes + len(k.group) + len(k.instance) }

// rank is one rank, summed over the routers.
type rank struct {
	rankKey
	rows      int    // that point to it
	inFlight  uint64 // the sum of those rows
	unindexed bool
	doubts    doubtCounts
	window    window
	active    int64 // the last step in which it had traffic, or -windowSteps
}

type sample struct {
	step int64
	api.RoutingSample
}

// Table holds the reports of all routers. It is safe for concurrent use.
type Table struct {
	cutOff  func() bool
	created time.Time
	origin  time.Time // of step 0; a multiple of stepLength, so that all nodes have the same steps

	mu           sync.Mutex
	timer        *time.Timer // nil while there is no router
	closed       bool
	routers      map[routerKey]*router
	ranks        map[rankKey]*rank
	bytes        int
	total        window
	models       modelSums
	queues       queueWindows
	history      []sample
	dependencies dependencies
	doubted      map[*rank]catalog.Doubts            // those whose scores are in doubt
	doubts       atomic.Pointer[catalog.Uncommitted] // of doubted; queries read it without the lock

	now          time.Time // of the last advance
	step         int64     // of now
	stepReported bool      // a report has arrived in that step
	since        time.Time // when the table last got its first router
	connected    time.Time // when the node was last known not to be cut off
	missedAt     time.Time // the last time at which reports may have been missed
}

// New returns an empty table. cutOff reports whether the node has lost contact with its cluster.
func New(cutOff func() bool) *Table {
	now := time.Now()
	origin := now.Add(-now.Sub(now.Truncate(stepLength))) // keeps the monotonic clock
	return &Table{
		cutOff:       cutOff,
		created:      now,
		origin:       origin,
		dependencies: dependencies{},
		routers:      map[routerKey]*router{},
		ranks:        map[rankKey]*rank{},
		queues:       queueWindows{queues: map[queueKey]*queue{}},
		doubted:      map[*rank]catalog.Doubts{},
	}
}

// Close stops the table's timer.
func (t *Table) Close() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.closed = true
	if t.timer != nil {
		t.timer.Stop()
	}
}

// Accept applies a valid report, unless it is repeated or outdated. An error means that the table
// is full, and that the report has changed nothing.
func (t *Table) Accept(report *api.RouterReport) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.advance()
	key := routerKey{report.Name, report.Boot}
	r := t.routers[key]
	if r == nil {
		r = &router{routerKey: key}
	} else if report.Number <= r.number {
		return nil
	}
	rows := report.Engines
	if t.bytes-r.rowBytes+t.bytesFor(report) > maxBytes {
		if !report.Final {
			return fmt.Errorf("the reports of all routers exceed %d MiB; use fewer routers or ranks in one cluster", maxBytes>>20)
		}
		rows = nil
	}
	if r.number == 0 {
		if err := t.admit(r); err != nil {
			return err
		}
	}
	t.become(r, reporting)
	t.apply(r, report, rows)
	if report.Final {
		t.become(r, ended)
	}
	t.publishDoubts()
	return nil
}

// apply stores a report in its router, and adds its counts. rows are those that fit.
func (t *Table) apply(r *router, report *api.RouterReport, rows []api.EngineReport) {
	r.kind = report.Kind
	r.group = report.Group
	r.version = report.Version
	r.secrets = report.Secrets
	r.number = report.Number
	r.reportedAt = t.now
	r.ranks = int(report.Ranks)
	r.ranksOut = int(report.RanksOut)
	r.ranksDrained = int(report.RanksDrained)
	r.inFlight = report.InFlight
	counts := tallyOf(&report.Counts)
	r.window.add(t.step, &counts)
	r.clients.add(t.step, report.Clients)
	t.total.add(t.step, &counts)
	for _, m := range report.Models {
		t.models.add(report.Group, m)
	}
	r.queueRows = t.queues.add(t.step, r, report)
	t.stepReported = true
	t.addRows(r, rows)
	t.addDeployments(r, report.Deployments)
	for _, d := range r.deployments {
		t.dependencies.note(d.Name, d.Dependent, t.now)
	}
}

func hasRow(e *api.EngineReport) bool {
	return e.InFlight > 0 || e.Out != "" || e.Unindexed || knownDoubt(e.Doubt) != ""
}

func bytesOfRow(e *api.EngineReport) int {
	return rowBytes + len(e.Out) + len(e.OutDetail) + len(e.UnindexedReason)
}

// bytesFor returns an upper bound for the memory of a report's rows, deployments and new ranks.
func (t *Table) bytesFor(report *api.RouterReport) int {
	n := bytesOfDeployments(report.Deployments)
	for i := range report.Engines {
		e := &report.Engines[i]
		if key := (rankKey{report.Group, e.Instance, e.Rank}); t.ranks[key] == nil {
			n += key.bytes()
		}
		if hasRow(e) {
			n += bytesOfRow(e)
		}
	}
	return n
}

// admit adds a router. In a full table it replaces the one that has not reported for the longest time.
func (t *Table) admit(r *router) error {
	if len(t.routers) == maxRouters {
		var oldest *router
		for _, o := range t.routers {
			if o.state != reporting && (oldest == nil || o.reportedAt.Before(oldest.reportedAt)) {
				oldest = o
			}
		}
		if oldest == nil {
			return fmt.Errorf("%d routers are reporting, which is the limit of a cluster", maxRouters)
		}
		delete(t.routers, oldest.routerKey)
	}
	for _, o := range t.routers {
		if o.name == r.name {
			t.become(o, ended)
		}
	}
	t.routers[r.routerKey] = r
	if t.timer == nil && !t.closed {
		t.since = t.now
		t.connected = t.now
		t.missedAt = time.Time{}
		t.timer = time.AfterFunc(tickEvery, t.tick)
	}
	return nil
}

// become changes a router's state, and discards the load and health of its last report.
func (t *Table) become(r *router, s state) {
	for _, w := range r.rows {
		w.rank.rows--
		w.rank.inFlight -= w.inFlight
		t.countDoubt(w, -1)
	}
	t.bytes -= r.rowBytes
	r.state = s
	r.ranks = 0
	r.ranksOut = 0
	r.ranksDrained = 0
	r.inFlight = 0
	r.rows = nil
	r.outRows = 0
	r.unindexedRows = 0
	r.rowBytes = 0
	r.clients.last = api.Clients{}
	r.deployments = nil
	r.queueRows = nil
}

func (t *Table) addRows(r *router, engines []api.EngineReport) {
	var out, unindexed, others []row
	for i := range engines {
		e := &engines[i]
		key := rankKey{r.group, e.Instance, e.Rank}
		k := t.ranks[key]
		if k == nil {
			k = &rank{rankKey: key, active: -windowSteps}
			t.ranks[key] = k
			t.bytes += key.bytes()
		}
		k.unindexed = e.Unindexed
		if counts := tallyOf(&e.Counts); counts != (tally{}) {
			k.window.add(t.step, &counts)
			k.active = t.step
		}
		if !hasRow(e) {
			continue
		}
		k.rows++
		k.inFlight += e.InFlight
		r.rowBytes += bytesOfRow(e)
		w := row{rank: k, inFlight: e.InFlight, doubt: knownDoubt(e.Doubt)}
		t.countDoubt(w, 1)
		switch {
		case e.Out != "":
			w.out = e.Out
			w.detail = e.OutDetail
			w.conversations = e.Conversations
			w.gradual = e.Gradual
			w.pullSource = e.PullSource
			out = append(out, w)
		case e.Unindexed && e.UnindexedReason != "":
			w.detail = e.UnindexedReason
			unindexed = append(unindexed, w)
		default:
			others = append(others, w)
		}
	}
	r.rows = slices.Concat(out, unindexed, others)
	r.outRows = len(out)
	r.unindexedRows = len(unindexed)
	t.bytes += r.rowBytes
}

// tick runs while the table has routers, so that a gap between two advances means a pause.
func (t *Table) tick() {
	cutOff := t.cutOff()
	t.mu.Lock()
	defer t.mu.Unlock()
	if now := time.Now(); !cutOff {
		t.connected = now
	} else if now.Sub(t.connected) >= lossyAfter {
		t.missedAt = now
	}
	t.advance()
	t.publishDoubts()
	if len(t.routers) == 0 || t.closed {
		t.timer = nil
		return
	}
	t.timer.Reset(tickEvery)
}

// advance brings the table to the present.
func (t *Table) advance() {
	now := time.Now()
	if now.Sub(t.now) >= lossyAfter {
		t.missedAt = now
	}
	t.now = now
	if step := int64(now.Sub(t.origin) / stepLength); step != t.step {
		t.endStep(step)
	}
	for key, r := range t.routers {
		switch silence := now.Sub(r.reportedAt); {
		case r.state == reporting && silence >= vanishAfter:
			// Reports that waited in a socket arrive just after a pause, and prove nothing.
			if r.reportedAt.Sub(t.missedAt) < api.ReportInterval {
				t.become(r, ended)
			} else {
				t.become(r, vanished)
			}
		case r.state == vanished && silence >= forgetAfter, r.state == ended && silence >= endedFor:
			delete(t.routers, key)
		}
	}
}

// endStep records the current step in the history, and drops what has expired by the next one.
func (t *Table) endStep(next int64) {
	var s api.RoutingSample
	for key, k := range t.ranks {
		s.BusiestInFlight = max(s.BusiestInFlight, k.inFlight)
		if !k.listed(next) {
			delete(t.ranks, key)
			t.bytes -= key.bytes()
		}
	}
	if t.stepReported {
		summary := t.summary()
		s.Traffic = t.total.steps[t.step%windowSteps].traffic(summary.Total.InFlight)
		s.Ranks = summary.Ranks
		s.RanksOut = summary.RanksOut
		t.history = append(t.history, sample{t.step, s})
	}
	t.history = slices.DeleteFunc(t.history, func(s sample) bool { return next-s.step > historySteps })
	t.queues.advance(t.step, next)
	t.step = next
	t.stepReported = false
}

// listed reports whether there is anything to show of a rank in a step.
func (k *rank) listed(step int64) bool { return k.rows > 0 || step-k.active < windowSteps }
