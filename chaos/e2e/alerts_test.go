package e2e

import (
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/cluster/node"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/event/encode"
	"github.com/kvcluster/kvcluster/indexer/reference"
	"github.com/kvcluster/kvcluster/router/api"
)

// These tests cause each alert's fault on three nodes and watch the metric that the rule
// reads. deploy/alerts_test.yml tests the step from the metric to the alert.

// alertRules maps the name of each alert to its expression.
func alertRules(t *testing.T) map[string]string {
	raw, err := os.ReadFile("../../deploy/alerts.yml")
	if err != nil {
		t.Fatal(err)
	}
	rules := map[string]string{}
	for _, m := range regexp.MustCompile(`(?s)alert: (\w+)\n.*?expr: ([^\n]+)`).FindAllStringSubmatch(string(raw), -1) {
		rules[m[1]] = m[2]
	}
	return rules
}

var ruleParts = regexp.MustCompile(`((?:kvcluster|dynamo)_\w+)(?:\{([^}]*)\})?.* (==|>) ([\d.]+)$`)

// alertCondition returns a function that reports whether the rule's comparison holds on any
// of the nodes. Rates compare with the counter's value at the time of this call.
func alertCondition(t *testing.T, alert string, urls ...string) (holds func() bool) {
	t.Helper()
	expr := alertRules(t)[alert]
	m := ruleParts.FindStringSubmatch(expr)
	if m == nil {
		t.Fatalf("%s: unsupported expression %q", alert, expr)
	}
	name, operator := m[1], m[3]
	threshold, err := strconv.ParseFloat(m[4], 64)
	if err != nil {
		t.Fatal(err)
	}
	value := func(url string) float64 {
		_, text := call(t, "GET", url+"/metrics", nil, nil)
		if operator == "==" && !strings.Contains(text, "\n"+name+" ") && !strings.Contains(text, "\n"+name+"{") {
			t.Fatalf("%s does not export %s", url, name)
		}
		return routerSeries(t, expr, text)[0]
	}
	if strings.HasPrefix(expr, "histogram_quantile") { // count the observations above the threshold
		bound := `le="` + m[4] + `"`
		threshold = 0
		value = func(url string) float64 {
			_, text := call(t, "GET", url+"/metrics", nil, nil)
			return sumSeries(t, text, name, []string{`le="+Inf"`}) - sumSeries(t, text, name, []string{bound})
		}
	}
	base := map[string]float64{}
	if strings.Contains(expr, "m])") {
		for _, url := range urls {
			base[url] = value(url)
		}
	}
	return func() bool {
		return slices.ContainsFunc(urls, func(url string) bool {
			v := value(url) - base[url]
			return operator == "==" && v == threshold || operator == ">" && v > threshold
		})
	}
}

// expectAlerts waits until the alerts' conditions are false. The returned function waits
// until each has been true; it calls the probes before every poll.
func expectAlerts(t *testing.T, urls []string, alerts ...string) (awaitAll func(probes ...func())) {
	t.Helper()
	pending := map[string]func() bool{}
	for _, alert := range alerts {
		await(t, time.Minute, func() string {
			if pending[alert] = alertCondition(t, alert, urls...); pending[alert]() {
				return "the condition of " + alert + " holds before its fault"
			}
			return ""
		})
	}
	return func(probes ...func()) {
		t.Helper()
		await(t, time.Minute, func() string {
			for _, probe := range probes {
				probe()
			}
			for alert, holds := range pending {
				if holds() {
					delete(pending, alert)
				}
			}
			if len(pending) > 0 {
				time.Sleep(100 * time.Millisecond) // scrapes are not free
				return fmt.Sprintf("the fault did not meet the conditions of %v", sortedNames(pending))
			}
			return ""
		})
	}
}

// awaitProblem waits until /status of a node lists a kind of problem.
func awaitProblem(t *testing.T, url, kind string) {
	t.Helper()
	await(t, 30*time.Second, func() string {
		var s api.Status
		call(t, "GET", url+"/status", nil, &s)
		if !slices.ContainsFunc(s.Problems, func(p api.Problem) bool { return p.Kind == kind }) {
			return fmt.Sprintf("%s lists no problem %q: %+v", url, kind, s.Problems)
		}
		return ""
	})
}

func TestEveryAlertHasAFault(t *testing.T) {
	sources, _ := filepath.Glob("*_test.go")
	sources = append(sources, "dynamo/realalert_test.go") // that fault needs Dynamo's frontend
	var text []byte
	for _, source := range sources {
		raw, err := os.ReadFile(source)
		if err != nil {
			t.Fatal(err)
		}
		text = append(text, raw...)
	}
	for alert := range alertRules(t) {
		if !strings.Contains(string(text), strconv.Quote(alert)) {
			t.Errorf("no test causes the fault of %s", alert)
		}
	}
}

// Stream faults and node failures with default policies. No counter may decrease meanwhile.
func TestAlertsAndCountersUnderFaults(t *testing.T) {
	testtier.Long.Require(t)
	overlap(t, mostlyIdle)
	flags := []string{"--memory-limit", "2M"}
	c := startCluster(t, 3, flags...)
	c.awaitFaultTolerant()
	counters := watchCounters(t, c.urls())
	urls, n1, sockets := c.urls(), c.nodes["n1"].url, newSockets(t)
	prompt := makePrompt(1, 0, 8, 0)
	var engines []*manualEngine
	for id := range 6 {
		e := newManualEngine(t, sockets, n1, "m", id+1, func(e *manualEngine) { e.noReplay = id == 0 })
		e.store(prompt, 0, 8, indexer.Device)
		e.settle(prompt)
		engines = append(engines, e)
	}
	noReplay, e := engines[0], engines[1]

	fired := expectAlerts(t, urls, "KVClusterSequenceGaps", "KVClusterLag")
	late := encode.Append(nil, e.format, &encode.Batch{Time: float64(time.Now().UnixMicro()) / 1e6, Events: encodeStore(e, makePrompt(2, 0, 1, 0))})
	time.Sleep(1200 * time.Millisecond) // the fault itself
	if err := e.pub.Publish("", e.seq, late); err != nil {
		t.Fatal(err)
	}
	e.seq++
	e.withhold()
	e.settle(prompt)
	fired()

	fired = expectAlerts(t, urls, "KVClusterEventsLost")
	noReplay.withhold()
	noReplay.settle(prompt)
	fired()
	awaitProblem(t, n1, "events_lost")

	for _, gone := range engines[:3] {
		if status, body := call(t, "POST", n1+"/unregister", map[string]any{"instance_id": gone.id, "model_name": "m"}, nil); status != 200 {
			t.Fatalf("unregister: HTTP %d %s", status, body)
		}
	}
	fired = expectAlerts(t, urls, "KVClusterStreamWarning", "KVClusterStreamFailed", "KVClusterMemoryLow", "KVClusterMemoryLimit", "KVClusterNoSpareRoom")
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()
	bind := map[string]any{"instance_id": 9, "endpoint": fmt.Sprintf("tcp://*:%d", taken.Addr().(*net.TCPAddr).Port), "model_name": "m", "block_size": blockTokens}
	if status, body := call(t, "POST", n1+"/register", bind, nil); status != 201 {
		t.Fatalf("register: HTTP %d %s", status, body)
	}
	for i := range 2000 {
		if engines[3].store(makePrompt(100+i/100, i%100, 128, 0), 0, 128, indexer.Device); i%100 == 99 {
			engines[3].send()
		}
	}
	fired()
	awaitProblem(t, n1, "memory_limit")

	fired = expectAlerts(t, []string{n1}, "KVClusterCopiesMissing", "KVClusterMembersDead")
	n3 := c.nodes["n3"].url
	counters.forget(n3)
	c.kill("n3")
	if resp, err := http.Get(n3 + "/metrics"); err == nil {
		resp.Body.Close()
		t.Error("KVClusterNodeDown", "cannot fire: the scrape of a killed node succeeds")
	}
	fired()
	awaitProblem(t, n1, "node_dead")
	counters.add(c.start("n3", flags...).url)
	c.awaitBalanced(3)

	fired = expectAlerts(t, []string{n1}, "KVClusterNoLeader", "KVClusterCannotProveItsMap", "KVClusterPartitionsUnowned")
	partial := expectRouterAlert(t, n1, "KVClusterPartialAnswers", ratio)
	for _, name := range []string{"n2", "n3"} {
		counters.forget(c.nodes[name].url)
		c.kill(name)
	}
	family := 0
	fired()
	partial(func() {
		family = (family + 1) % 1000
		if _, err := tryQuery(n1, "m", makePrompt(family, 0, 1, 0)); err != nil {
			t.Fatal(err)
		}
	})
	awaitProblem(t, n1, "no_leader")
	counters.stop()
}

// The fault is a timestamp at the start of a prompt that used to hit.
func TestAlertOfAFallingHitRate(t *testing.T) {
	testtier.Long.Require(t)
	overlap(t, mostlyIdle)
	const alert = "KVClusterHitRateFell"
	node := startCluster(t, 0).start("n1").url
	e := newManualEngine(t, newSockets(t), node, "m", 1, nil)
	prompt := makePrompt(1, 0, 64, 0)
	e.store(prompt, 0, 64, indexer.Device)
	e.settle(prompt)
	rise := func() float64 {
		time.Sleep(200 * time.Millisecond)
		e.score(prompt)
		_, text := call(t, "GET", node+"/metrics", nil, nil)
		return routerSeries(t, alertRules(t)[alert], text)[0]
	}
	for began := time.Now(); time.Since(began) < 150*time.Second; { // the node learns the usual share
		if factor := rise(); factor > 0 {
			t.Fatalf("misses have risen by %v before the fault", factor)
		}
	}
	await(t, 2*time.Minute, func() string {
		prompt[0]++
		if rise() == 0 {
			return "misses have not risen"
		}
		return ""
	})
	awaitProblem(t, node, "low_hit_rate")
}

// encodeStore returns the events that store a one-block prompt, without queueing them.
func encodeStore(e *manualEngine, prompt []uint32) []encode.Event {
	e.store(prompt, 0, 1, indexer.Device)
	events := e.pending
	e.pending, e.events = nil, nil
	return events
}

// The alerts that need --on-loss=keep, --stale-reads=refuse or few partitions.
func TestAlertsWithOtherPolicies(t *testing.T) {
	testtier.Long.Require(t)
	overlap(t, mostlyIdle)
	c := startCluster(t, 3, "--on-loss", "keep", "--stale-reads", "refuse", "--partitions", "3")
	c.awaitFaultTolerant()
	n1 := c.nodes["n1"].url
	e := newManualEngine(t, newSockets(t), n1, "m", 1, func(e *manualEngine) { e.noReplay = true })

	// Short prompts with one first block fill a single partition.
	fired := expectAlerts(t, c.urls(), "KVClusterStreamDegraded", "KVClusterOutOfBalance")
	for branch := range 40_000 {
		prompt := makePrompt(1, 0, 4, 1)
		prompt[blockTokens] = uint32(branch)
		if e.store(prompt, 0, 4, indexer.Device); branch%1000 == 999 {
			e.send()
		}
	}
	e.withhold()
	e.send()
	fired()
	awaitProblem(t, n1, "degraded")

	// The survivor has lost the stream's ingest node, and cannot replace it without a quorum.
	ingest := listenerOf(t, n1, e.id).Reader
	survivor := c.nodes[c.findMember(func(m memberView) bool { return m.Name != ingest })]
	unreadable := func(want float64) {
		t.Helper()
		await(t, 30*time.Second, func() string {
			if n := metricAt(t, survivor.url, "kvcluster_slots", `state="unreadable"`); n != want {
				return fmt.Sprintf("%v slots are unreadable, want %v", n, want)
			}
			return ""
		})
	}
	unreadable(0)
	fired = expectAlerts(t, []string{survivor.url}, "KVClusterNotReady", "KVClusterServerErrors")
	failing := expectRouterAlert(t, survivor.url, "KVClusterQueriesFail", ratio)
	for _, name := range sortedNames(c.nodes) {
		if name != survivor.name && name != ingest {
			c.kill(name)
		}
	}
	c.kill(ingest)
	failing(func() {
		for family := range 20 { // one of them is in a partition of the survivor
			call(t, "POST", survivor.url+"/query", promptBody("m", makePrompt(family, 0, 1, 0)), nil)
		}
	})
	fired()
	unreadable(1)
	awaitProblem(t, survivor.url, "out_of_sync")
}

// The alerts for faults inside the index, which only in-process nodes can be given.
func TestAlertsOfTheIndex(t *testing.T) {
	testtier.Long.Require(t)
	overlap(t, mostlyIdle)
	var corrupt, stall atomic.Bool
	urls := startNodes(t, 3, func(c *node.Config) {
		c.WrapIndex = func(x indexer.Index) indexer.Index {
			return &brokenIndex{
				Index: x,
				write: func(w indexer.Writer, f indexer.Frame) error {
					if !corrupt.CompareAndSwap(true, false) {
						return w.Write(f)
					}
					var b indexer.FrameBuilder
					b.Reset(f.Header())
					b.Drop(indexer.Device, indexer.MakeRange(9999, 0, 1))
					return w.Write(b.Frame())
				},
				match: func(r indexer.Reader, q indexer.Query, out *reference.Scores) {
					if stall.CompareAndSwap(true, false) {
						stallReader(t, x.NewReader(), q)
					}
					reference.Match(r, q, out)
				},
			}
		}
	})
	e := newManualEngine(t, newSockets(t), urls[0], "m", 1, nil)
	prompt := makePrompt(1, 0, 8, 0)
	e.store(prompt, 0, 4, indexer.Device)
	e.settle(prompt)

	fired := expectAlerts(t, urls, "KVClusterIndexFaults", "KVClusterReaderStalls")
	stall.Store(true)
	e.score(prompt)
	corrupt.Store(true)
	e.store(prompt, 4, 8, indexer.Device)
	e.send()
	fired()
}

// stallReader leaves a reader in the middle of a query until the test ends, as a page fault
// that is never served would.
func stallReader(t *testing.T, r indexer.Reader, q indexer.Query) {
	page, err := unix.Mmap(-1, 0, os.Getpagesize(), unix.PROT_NONE, unix.MAP_PRIVATE|unix.MAP_ANON)
	if err != nil {
		t.Error(err)
		return
	}
	finished := indexer.Query{Group: q.Group, Partition: q.Partition, Locals: []uint64{0}}
	t.Cleanup(func() {
		reference.Match(r, finished, new(reference.Scores))
		r.Close()
		_ = unix.Munmap(page)
	})
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() { _ = recover() }()
	q.Locals = unsafe.Slice((*uint64)(unsafe.Pointer(&page[0])), 1)
	reference.Match(r, q, new(reference.Scores))
}
