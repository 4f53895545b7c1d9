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

	"github.com/kvcluster/kvcluster/chaos/driver"
	"github.com/kvcluster/kvcluster/chaos/mockengine"
)

var surviveNodes = flag.Int("survive.nodes", 3, "nodes of the cluster in TestClusterSurvives")

// clusterTraffic is a fleet of mock workers that plays a trace against a cluster, and
// queries beside it.
type clusterTraffic struct {
	t     *testing.T
	c     *processes
	cfg   mockengine.Config
	fleet *mockengine.Fleet
	truth *truth
}

func startTraffic(t *testing.T, c *processes, requests int, speedup float64) *clusterTraffic {
	return feed(t, c, mockengine.Config{
		Workers: 16, Formats: []mockengine.Format{mockengine.VLLMMap, mockengine.SGLangMap, mockengine.VLLMArray, mockengine.SGLangArray},
		BlockSize: 16, Capacity: 4096, Trace: traceOf(t, "conversation_trace.jsonl", requests), Speedup: speedup,
	})
}

func feed(t *testing.T, c *processes, cfg mockengine.Config) *clusterTraffic {
	cfg.Recorder = &driver.Recorder{}
	x := &clusterTraffic{t: t, c: c, cfg: cfg}
	x.fleet, x.truth, _ = startFleet(t, c.anyURL(), cfg)
	return x
}

// settle waits until the traffic has been applied, and then asks every node for every
// prompt: answers that are complete and current must be exact, and all must become so.
func (x *clusterTraffic) settle() {
	x.t.Helper()
	select {
	case <-x.fleet.Done():
	case <-time.After(5 * time.Minute):
		x.t.Fatalf("the fleet did not finish:\n%s", x.fleet.Stats())
	}
	n := 1 + int(slices.Max(x.cfg.Recorder.Issued())) // the fleet may have been told to finish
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

// compareOne asks for a prompt. marked says how the answer calls itself incomplete or not
// current; otherwise diff is how it differs from the truth.
func (x *clusterTraffic) compareOne(url string, i int) (diff, marked string) {
	plan := x.fleet.Plan()
	p := plan.Prompt(i)
	var got answer
	status, body := call(x.t, "POST", url+"/query", queryBody("parity", p), &got)
	if status != 200 {
		return "", fmt.Sprintf("HTTP %d %s", status, body)
	}
	if got.Partial || got.Stale {
		return "", fmt.Sprintf("partial %v, stale %v: %s", got.Partial, got.Stale, body[max(0, len(body)-300):])
	}
	locals := plan.AppendLocals(nil, i, x.cfg.BlockSize)
	x.truth.mu.Lock()
	defer x.truth.mu.Unlock()
	diff, _ = compare(x.truth, got, locals, appendWindowLocals(nil, p, x.cfg.BlockSize), map[string]bool{}, x.cfg.BlockSize)
	return diff, ""
}

// watcher asks all nodes that should answer, all the time from its start to its end,
// and remembers when an answer was none, incomplete or not current.
type watcher struct {
	x      *clusterTraffic
	judged *reach // where scores are judged meanwhile
	bodies [][]byte
	halted *nodeProcess // see halt
	mu     struct {
		sync.Mutex
		urls  []string
		asked int
		bad   int
		last  time.Time // when the latest of them was asked for
		why   string
	}
}

// watch begins to ask.
func (x *clusterTraffic) watch(judged *reach) *watcher {
	w := &watcher{x: x, judged: judged}
	plan := x.fleet.Plan()
	for i := 0; i < len(plan.Trace().Requests); i += 7 {
		w.bodies = append(w.bodies, queryBody("parity", plan.Prompt(i)))
	}
	w.see()
	ctx, stop := context.WithCancel(context.Background())
	var asking sync.WaitGroup
	for k := range 2 {
		asking.Go(func() {
			for i := k; ctx.Err() == nil; i++ {
				time.Sleep(pace)
				w.ask(ctx, w.bodies[(i*37)%len(w.bodies)], i)
			}
		})
	}
	x.t.Cleanup(func() { stop(); asking.Wait() })
	return w
}

// see makes the nodes that run now those that are asked.
func (w *watcher) see() { w.leaveOut("") }

// leaveOut makes those that run now, but one, the nodes that are asked.
func (w *watcher) leaveOut(name string) {
	urls := w.without(name)
	w.judged.set(urls)
	w.expect(urls)
}

func (w *watcher) without(name string) []string {
	return slices.DeleteFunc(w.x.c.urls(), func(u string) bool { return name != "" && u == w.x.c.nodes[name].url })
}

// expect makes nodes those that should give complete and current answers.
func (w *watcher) expect(urls []string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.mu.urls = urls
}

// ask sends one query. What was asked of a node that is no longer one that should answer
// does not count.
func (w *watcher) ask(ctx context.Context, body []byte, i int) {
	w.mu.Lock()
	url := w.mu.urls[i%len(w.mu.urls)]
	w.mu.Unlock()
	at := time.Now()
	problem := askOnce(ctx, url, body)
	if ctx.Err() != nil {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if !slices.Contains(w.mu.urls, url) {
		return
	}
	w.mu.asked++
	if problem != "" {
		w.mu.bad++
		if at.After(w.mu.last) {
			w.mu.last, w.mu.why = at, url+": "+problem
		}
	}
}

// askOnce returns in what an answer is no complete and current one.
func askOnce(ctx context.Context, url string, body []byte) string {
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

// pace leaves the machine, which has all nodes and all engines, time for something else.
const pace = 2 * time.Millisecond

const (
	// quiet is for how long every answer must have been complete and current for a fault to
	// be over.
	quiet = 3 * time.Second
	// hung ends the wait for that. It is no promise: chaos/sim bounds failover in virtual time.
	hung = time.Minute
)

// fault does something to the cluster, and waits until all answers are complete and current again.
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
	asked, bad := w.mu.asked, w.mu.bad
	w.mu.last, w.mu.why = start, "no answer was bad"
	w.mu.Unlock()
	do()
	done := time.Now()
	for {
		time.Sleep(20 * time.Millisecond)
		w.mu.Lock()
		last, why := w.mu.last, w.mu.why
		asked, bad := w.mu.asked-asked, w.mu.bad-bad
		w.mu.Unlock()
		if last.Sub(done) > hung {
			t.Fatalf("%s: answers are still incomplete after %v: %s%s", what, hung, why, w.x.c.explain(start))
		}
		if now := time.Now(); now.Sub(last) > quiet && now.Sub(done) > quiet {
			t.Logf("%s: complete answers after %v (%d of %d answers until then were marked; the last: %s)",
				what, last.Sub(start).Round(10*time.Millisecond), bad, asked, why)
			return
		}
	}
}

// kill is a fault: the process of a node ends without a word.
func (w *watcher) kill(what, name string) { w.lose("kill -9 of "+what, name, w.x.c.kill) }

// halt is a fault: a node does not answer any more, and nothing refuses to talk for it, as
// when a machine loses its power.
func (w *watcher) halt(what, name string) {
	c := w.x.c
	w.lose("end of the machine of "+what, name, func(name string) {
		p := c.nodes[name]
		c.signal(name, syscall.SIGSTOP)
		delete(c.nodes, name)
		w.halted = p
	})
}

// lose has a node go, and starts it again once answers are complete. Failover alone must achieve
// that, before the node's replicas are rebuilt elsewhere.
func (w *watcher) lose(what, name string, how func(name string)) {
	t, c, members := w.x.t, w.x.c, len(w.x.c.nodes)
	t.Helper()
	gone := time.Now()
	w.fault(what+" ("+name+")", func() {
		w.leaveOut(name)
		how(name)
		await(t, hung, func() string {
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

// start starts a node and waits until it has its part.
func (w *watcher) start(name string, members int) {
	c := w.x.c
	w.fault("start of "+name, func() {
		c.start(name)
		w.judged.set(c.urls()) // from the first moment
		c.awaitBalanced(members)
		w.see()
	})
}

// leave is a fault: a node gives away what it has and goes.
func (w *watcher) leave(name string, members int) {
	c, t := w.x.c, w.x.t
	w.fault("leave of "+name, func() {
		w.leaveOut(name)
		if status, body := call(t, "POST", w.judged.url+"/members/"+name+"/leave", nil, nil); status != 202 {
			t.Fatalf("leave: HTTP %d %s", status, body)
		}
		c.awaitGone(name)
		c.awaitBalanced(members)
	})
}

// pause is a fault: a node stands still for longer than it takes to be taken for dead, and goes
// on as if nothing had been. Its scores are judged all the while.
func (w *watcher) pause(what, name string) {
	c, members := w.x.c, len(w.x.c.nodes)
	w.fault("pause of "+what+" ("+name+")", func() {
		w.expect(w.without(name))
		c.signal(name, syscall.SIGSTOP)
		time.Sleep(5 * time.Second) // the fault itself
		c.signal(name, syscall.SIGCONT)
		c.awaitBalanced(members)
		w.see()
	})
}

// Three nodes (-survive.nodes=5: five) under queries all the time. A node joins and one leaves;
// a reader of streams, an owner that reads none or fewest, the leader and the founder are killed
// and come back; the machine of a reader ends; a node stands still. Meanwhile
//
//   - no answer that is not marked stale is above what its workers have justified, and none
//     that is complete and current below what was acknowledged (promise 2);
//   - answers become complete again after each of these (promise 5).
//
// When the traffic has ended, every answer of every node is exact.
func TestClusterSurvives(t *testing.T) {
	n := *surviveNodes
	c := startCluster(t, n)
	at := newReach(t, c.urls())
	v := &envelopeCheck{tb: t, url: at.url, nodes: at.nodes, rough: true}
	var over atomic.Bool
	wait := v.start(func() bool { return !over.Load() })
	defer wait()
	defer over.Store(true)
	x := startTraffic(t, c, requests(2500+10*int(soakTime.Seconds())), 2) // minutes more than are needed
	c.awaitSources(16 + len(v.engines))
	w, start := x.watch(at), time.Now()

	for round := 0; round == 0 || time.Since(start) < *soakTime; round++ {
		newcomer := fmt.Sprintf("n%d", n+1+round)
		w.start(newcomer, n+1)
		w.leave(newcomer, n)
		w.kill("a reader of streams", c.most(func(m memberView) int { return m.Sources }))
		w.kill("an owner", c.most(func(m memberView) int { return -m.Sources }))
		w.halt("a reader of streams", c.most(func(m memberView) int { return m.Sources }))
		w.pause("an owner", c.most(func(m memberView) int { return m.Partitions }))
		leader := c.holder(func(m memberView) bool { return m.Role == "leader" })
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
	v.settled()
}

// most returns the running member that is not the leader for which n is largest.
func (c *processes) most(n func(memberView) int) string {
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
