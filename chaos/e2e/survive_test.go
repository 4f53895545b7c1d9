package e2e

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/mock/mockengine"
	"github.com/kvcluster/kvcluster/chaos/testtier"
)

var surviveNodes = flag.Int("survive.nodes", 3, "nodes of the cluster in TestClusterSurvives")

// clusterTraffic is a fleet of mock workers that plays a trace against a cluster, with the oracle for its
// scores.
type clusterTraffic struct {
	t      *testing.T
	c      *processes
	cfg    mockengine.Config
	fleet  *mockengine.Fleet
	oracle *fleetOracle
}

func startTraffic(t *testing.T, c *processes, requests int, speedup float64) *clusterTraffic {
	return feed(t, c, mockengine.Config{
		Workers: 16, Formats: []mockengine.Format{mockengine.VLLMMap, mockengine.SGLangMap, mockengine.VLLMArray, mockengine.SGLangArray},
		BlockSize: 16, Capacity: 4096, Trace: conversations(t, requests), Speedup: speedup,
	})
}

func feed(t *testing.T, c *processes, cfg mockengine.Config) *clusterTraffic {
	cfg.Recorder = &mockengine.Recorder{}
	x := &clusterTraffic{t: t, c: c, cfg: cfg}
	x.fleet, x.oracle, _ = startFleet(t, c.anyURL(), cfg)
	return x
}

// settle waits until the traffic has been applied, and then queries every prompt at every node. Each response
// must eventually be unmarked, and must then be exact.
func (x *clusterTraffic) settle() {
	x.t.Helper()
	select {
	case <-x.fleet.Done():
	case <-time.After(5 * time.Minute):
		x.t.Fatalf("the fleet did not finish:\n%s", x.fleet.Stats())
	}
	n := 1 + int(slices.Max(x.cfg.Recorder.Issued())) // Finish may have ended the trace early
	for _, url := range x.c.urls() {
		await(x.t, 60*time.Second, func() string {
			for i := 0; i < n; i += 1 + n/40 {
				if diff, marked := x.compareOne(url, i); diff != "" || marked != "" {
					return fmt.Sprintf("%s, request %d: %s%s", url, i, diff, marked)
				}
			}
			return ""
		})
		x.compareAll(url, n)
	}
}

func (x *clusterTraffic) compareAll(url string, n int) {
	x.t.Helper()
	wrong, marks := 0, 0
	for i := range n {
		await(x.t, 30*time.Second, func() string {
			diff, marked := x.compareOne(url, i)
			if marked != "" {
				marks++
				return marked
			}
			if diff != "" {
				if wrong++; wrong < 5 {
					x.t.Errorf("%s, request %d, complete and current: %s", url, i, diff)
				}
			}
			return ""
		})
	}
	x.t.Logf("%s: %d prompts compared, %d wrong; %d answers were marked and asked again", url, n, wrong, marks)
}

// compareOne queries prompt i. marked describes an HTTP error or the marks of the response. Otherwise diff is
// its difference from the oracle.
func (x *clusterTraffic) compareOne(url string, i int) (diff, marked string) {
	plan := x.fleet.Plan()
	p := plan.Prompt(i)
	var got queryResponse
	status, body := call(x.t, "POST", url+"/query", queryBody("parity", p), &got)
	if status != 200 {
		return "", fmt.Sprintf("HTTP %d %s", status, body)
	}
	if got.Partial || got.Stale {
		return "", fmt.Sprintf("partial %v, stale %v: %s", got.Partial, got.Stale, body[max(0, len(body)-300):])
	}
	locals := plan.AppendLocals(nil, i, x.cfg.BlockSize)
	x.oracle.mu.Lock()
	defer x.oracle.mu.Unlock()
	diff, _ = compare(x.oracle, got, locals, appendWindowLocals(nil, p, x.cfg.BlockSize), map[string]bool{}, x.cfg.BlockSize)
	return diff, ""
}

// watcher continuously queries the nodes that should be serving, and records the latest failed or marked
// response. Its methods also inject the faults. Only the test goroutine changes the fields outside mu.
type watcher struct {
	x       *clusterTraffic
	checked *frontend    // the nodes at which envelopeCheck checks scores meanwhile
	bodies  [][]byte     // the queries; immutable once the query goroutines run
	halted  *nodeProcess // see halt
	mu      struct {
		sync.Mutex           // guards the fields below
		urls       []string  // the nodes that must give unmarked responses
		queries    int       // number of queries
		bad        int       // number of failed or marked responses
		last       time.Time // when the latest bad query was sent
		why        string    // what was wrong with its response
	}
}

// watch starts the queries, which run until the test ends.
func (x *clusterTraffic) watch(checked *frontend) *watcher {
	w := &watcher{x: x, checked: checked}
	plan := x.fleet.Plan()
	for i := 0; i < len(plan.Trace().Requests); i += 7 {
		w.bodies = append(w.bodies, queryBody("parity", plan.Prompt(i)))
	}
	w.includeAll()
	ctx, stop := context.WithCancel(context.Background())
	var clients sync.WaitGroup
	for k := range 2 {
		clients.Go(func() {
			for i := k; ctx.Err() == nil; i++ {
				time.Sleep(pace)
				w.query(ctx, w.bodies[(i*37)%len(w.bodies)], i)
			}
		})
	}
	x.t.Cleanup(func() { stop(); clients.Wait() })
	return w
}

// includeAll directs queries to all running nodes.
func (w *watcher) includeAll() { w.leaveOut("") }

// leaveOut directs queries to all running nodes except the named one.
func (w *watcher) leaveOut(name string) {
	urls := w.without(name)
	w.checked.set(urls)
	w.expect(urls)
}

func (w *watcher) without(name string) []string {
	return slices.DeleteFunc(w.x.c.urls(), func(u string) bool { return name != "" && u == w.x.c.nodes[name].url })
}

// expect sets the nodes that must give unmarked responses.
func (w *watcher) expect(urls []string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.mu.urls = urls
}

// query sends one query. The result is ignored if the node was left out in the meantime.
func (w *watcher) query(ctx context.Context, body []byte, i int) {
	w.mu.Lock()
	url := w.mu.urls[i%len(w.mu.urls)]
	w.mu.Unlock()
	at := time.Now()
	problem := queryProblem(ctx, url, body)
	if ctx.Err() != nil {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if !slices.Contains(w.mu.urls, url) {
		return
	}
	w.mu.queries++
	if problem != "" {
		w.mu.bad++
		if at.After(w.mu.last) {
			w.mu.last, w.mu.why = at, url+": "+problem
		}
	}
}

// queryProblem sends a query and returns its error or marks, or "" for an unmarked response.
func queryProblem(ctx context.Context, url string, body []byte) string {
	req, err := http.NewRequestWithContext(ctx, "POST", url+"/query", bytes.NewReader(body))
	if err != nil {
		return err.Error()
	}
	req.Header.Set("Content-Type", "application/json")
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return err.Error()
	}
	defer resp.Body.Close()
	raw, err := io.ReadAll(resp.Body)
	var ans struct {
		Partial, Stale bool
		Missing        []string
	}
	if err == nil && resp.StatusCode != 200 {
		err = fmt.Errorf("HTTP %d %s", resp.StatusCode, raw)
	}
	if err == nil {
		err = json.Unmarshal(raw, &ans)
	}
	if err == nil && (ans.Partial || ans.Stale) {
		err = errors.New(strings.Join(append(ans.Missing[:min(2, len(ans.Missing))], fmt.Sprintf("stale %v, %d things missing", ans.Stale, len(ans.Missing))), "; "))
	}
	if err != nil {
		return err.Error()
	}
	return ""
}

// pace is the delay between queries. It leaves CPU time for the nodes and engines on this machine.
const pace = 2 * time.Millisecond

const (
	// quietPeriod is how long all responses must be unmarked before a fault counts as over.
	quietPeriod = 3 * time.Second
	// recoveryTimeout bounds the wait for that. It is not a guarantee: chaos/sim bounds failover in virtual time.
	recoveryTimeout = time.Minute
)

// fault injects a fault, and waits until all responses are unmarked again.
func (w *watcher) fault(what string, do func()) {
	t := w.x.t
	t.Helper()
	select {
	case <-w.x.fleet.Done():
		t.Errorf("%s: the traffic was over before it", what)
	default:
	}
	start := time.Now()
	w.mu.Lock()
	queries, bad := w.mu.queries, w.mu.bad
	w.mu.last, w.mu.why = start, "no answer was bad"
	w.mu.Unlock()
	do()
	done := time.Now()
	for {
		time.Sleep(20 * time.Millisecond)
		w.mu.Lock()
		last, why := w.mu.last, w.mu.why
		queries, bad := w.mu.queries-queries, w.mu.bad-bad
		w.mu.Unlock()
		if last.Sub(done) > recoveryTimeout {
			t.Fatalf("%s: answers are still incomplete after %v: %s%s", what, recoveryTimeout, why, w.x.c.explain(start))
		}
		if now := time.Now(); now.Sub(last) > quietPeriod && now.Sub(done) > quietPeriod {
			t.Logf("%s: complete answers after %v (%d of %d answers until then were marked; the last: %s)",
				what, last.Sub(start).Round(10*time.Millisecond), bad, queries, why)
			return
		}
	}
}

// kill injects a fault: a node's process is killed with SIGKILL.
func (w *watcher) kill(what, name string) { w.lose("kill -9 of "+what, name, w.x.c.kill) }

// halt injects a fault: a node stops responding without resetting its connections, as when its machine loses
// power.
func (w *watcher) halt(what, name string) {
	c := w.x.c
	w.lose("end of the machine of "+what, name, func(name string) {
		p := c.nodes[name]
		c.signal(name, syscall.SIGSTOP)
		delete(c.nodes, name)
		w.halted = p
	})
}

// lose takes a node down, and restarts it once responses are complete. Failover alone must achieve that,
// before the node's replicas are rebuilt elsewhere.
func (w *watcher) lose(what, name string, how func(name string)) {
	t, c, members := w.x.t, w.x.c, len(w.x.c.nodes)
	t.Helper()
	gone := time.Now()
	w.fault(what+" ("+name+")", func() {
		w.leaveOut(name)
		how(name)
		await(t, recoveryTimeout, func() string {
			if n := c.members()[name].Sources; n > 0 {
				return fmt.Sprintf("%s still has %d streams", name, n)
			}
			return ""
		})
	})
	if line, ok := c.timeline(name, gone); ok {
		t.Logf("%v", line)
	}
	if m := c.members()[name]; m.Partitions == 0 {
		t.Errorf("answers were complete only after the replicas of %s had moved: %+v%s", name, m, c.explain(gone))
	}
	if p := w.halted; p != nil {
		p.Kill()
		w.halted = nil
	}
	w.start(name, members)
}

// start starts a node and waits until it owns its share of the partitions.
func (w *watcher) start(name string, members int) {
	c := w.x.c
	w.fault("start of "+name, func() {
		c.start(name)
		w.checked.set(c.urls()) // check its scores from the start
		c.awaitBalanced(members)
		w.includeAll()
	})
}

// leave injects a fault: a node leaves the cluster gracefully.
func (w *watcher) leave(name string, members int) {
	c, t := w.x.c, w.x.t
	w.fault("leave of "+name, func() {
		w.leaveOut(name)
		if status, body := call(t, "POST", w.checked.url+"/members/"+name+"/leave", nil, nil); status != 202 {
			t.Fatalf("leave: HTTP %d %s", status, body)
		}
		c.awaitGone(name)
		c.awaitBalanced(members)
	})
}

// pause injects a fault: a node is paused for longer than the failure detection time, and then resumes. Its
// scores are checked throughout.
func (w *watcher) pause(what, name string) {
	c, members := w.x.c, len(w.x.c.nodes)
	w.fault("pause of "+what+" ("+name+")", func() {
		w.expect(w.without(name))
		c.signal(name, syscall.SIGSTOP)
		time.Sleep(5 * time.Second) // the fault itself
		c.signal(name, syscall.SIGCONT)
		c.awaitBalanced(members)
		w.includeAll()
	})
}

// Three nodes (or -survive.nodes) are queried continuously. A node joins and leaves. An ingest node, the owner
// with the fewest streams, the leader and the bootstrap node are killed and restarted. An ingest node's machine
// halts, and an owner is paused. Throughout:
//
//   - no response exceeds what the workers' events justify unless it is marked stale, and no unmarked response
//     is below what was acknowledged (promise 2);
//   - responses become complete again after each fault (promise 5).
//
// After the traffic has ended, every response of every node is exact.
func TestClusterSurvives(t *testing.T) {
	testtier.System.Require(t)
	n := *surviveNodes
	c := startCluster(t, n)
	at := newFrontend(t, c.urls())
	v := &envelopeCheck{tb: t, url: at.url, nodes: at.nodes, nodeFaults: true}
	var over atomic.Bool
	wait := v.start(func() bool { return !over.Load() })
	defer wait()
	defer over.Store(true)
	x := startTraffic(t, c, requests(2500+10*int(soakTime.Seconds())), 2) // several minutes more traffic than needed
	c.awaitSources(16 + len(v.engines))
	w, start := x.watch(at), time.Now()

	for round := 0; round == 0 || time.Since(start) < *soakTime; round++ {
		newcomer := fmt.Sprintf("n%d", n+1+round)
		w.start(newcomer, n+1)
		w.leave(newcomer, n)
		w.kill("a reader of streams", c.maxNonLeader(func(m memberView) int { return m.Sources }))
		w.kill("an owner", c.maxNonLeader(func(m memberView) int { return -m.Sources }))
		w.halt("a reader of streams", c.maxNonLeader(func(m memberView) int { return m.Sources }))
		w.pause("an owner", c.maxNonLeader(func(m memberView) int { return m.Partitions }))
		leader := c.findMember(func(m memberView) bool { return m.Role == "leader" })
		w.kill("the leader", leader)
		if leader != "n1" {
			w.kill("the founder", "n1")
		}
	}
	t.Logf("%.0f s of faults; the fleet: %s", time.Since(start).Seconds(), x.fleet.Stats())
	over.Store(true)
	wait()
	x.fleet.Finish()
	x.settle()
	v.checkFinalState()
}

// maxNonLeader returns the running member, other than the leader, for which n is largest.
func (c *processes) maxNonLeader(n func(memberView) int) string {
	ms := c.members()
	best := ""
	for _, name := range sortedNames(ms) {
		if _, running := c.nodes[name]; running && ms[name].Role != "leader" && (best == "" || n(ms[name]) > n(ms[best])) {
			best = name
		}
	}
	if best == "" {
		c.tb.Fatalf("all members are leaders: %+v", ms)
	}
	return best
}
