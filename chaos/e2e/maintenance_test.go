package e2e

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/http"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/cluster/search"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/api"
)

const (
	chatModel                = "chat"
	systemBlocks, chatBlocks = 4, 7
	chatLifetime             = 10 // batches after which an odd chat is evicted
)

// chat returns a prompt that shares only the system prompt with the others.
func chat(k int) []uint32 { return makePrompt(0, k, chatBlocks, systemBlocks) }

// chatEngine stores chat k in batch k. It keeps the even chats and evicts the odd ones.
type chatEngine struct {
	*manualEngine
	batches     int          // after which it falls silent
	sent, acked atomic.Int64 // numbers of batches
}

func (e *chatEngine) publish() {
	k := int(e.sent.Load())
	if k >= e.batches {
		return
	}
	e.store(chat(k), min(k, 1)*systemBlocks, chatBlocks, indexer.Device)
	if old := k - chatLifetime; old > 0 && old%2 == 1 {
		e.remove(chat(old), indexer.Device, 6, 5, 4)
	}
	e.sent.Add(1)
	e.send()
}

// chatScore is the score of chat k, in blocks, after n batches.
func chatScore(k, n int) int {
	switch {
	case n == 0:
		return 0
	case n <= k, k%2 == 1 && n > k+chatLifetime:
		return systemBlocks
	}
	return chatBlocks
}

// chatTraffic is engines with and without replay, and a client that follows /ready.
type chatTraffic struct {
	t       *testing.T
	urls    atomic.Pointer[[]string]
	engines []*chatEngine
	exact   atomic.Int64 // scores for which only one value was right
	slow    atomic.Int64 // responses marked by a slow handover
	bad     atomic.Int64
}

func startChats(t *testing.T, c *processes) *chatTraffic {
	x, net := &chatTraffic{t: t}, newSockets(t)
	x.follow(c)
	for i, batches := range []int{1 << 16, 1 << 16, 1 << 16, 1 << 16, 1 << 16, 1 << 16, 20, 20, 0, 0} {
		e := newManualEngine(t, net, c.anyURL(), chatModel, i, func(e *manualEngine) { e.noReplay = i%2 == 0 })
		x.engines = append(x.engines, &chatEngine{manualEngine: e, batches: batches})
	}
	time.Sleep(500 * time.Millisecond) // the last subscription is still on its way to the publisher
	for _, e := range x.engines {
		e.publish()
	}
	x.awaitAcknowledged()
	return x
}

// addDeadWorker leaves a registration whose engine has gone. Its stream has to move like the others.
func (x *chatTraffic) addDeadWorker() (id string) {
	e := newManualEngine(x.t, newSockets(x.t), x.readyNode(), chatModel, len(x.engines), nil)
	awaitScore := func(blocks int) {
		for _, url := range *x.urls.Load() {
			await(x.t, 30*time.Second, func() string {
				if ans, err := tryQuery(url, chatModel, chat(0)); err != nil || ans.Partial || ans.Scores[e.id]["0"] != blocks*blockTokens {
					return fmt.Sprintf("want %d blocks of worker %s: %+v, %v", blocks, e.id, ans, err)
				}
				return ""
			})
		}
	}
	e.store(chat(0), 0, chatBlocks, indexer.Device)
	e.send()
	awaitScore(chatBlocks)
	e.close()
	awaitScore(0)
	return e.id
}

func (x *chatTraffic) follow(c *processes) { x.urls.Store(new(c.urls())) }

func isReady(url string) bool {
	resp, err := http.Get(url + "/ready")
	if err != nil {
		return false
	}
	resp.Body.Close()
	return resp.StatusCode == http.StatusOK
}

func (x *chatTraffic) readyNode() string {
	for range 1000 {
		if urls := *x.urls.Load(); len(urls) > 0 {
			if url := urls[rand.IntN(len(urls))]; isReady(url) {
				return url
			}
		}
	}
	x.t.Error("no node is ready")
	return ""
}

// awaitAcknowledged waits until all owners have what was sent before the call.
func (x *chatTraffic) awaitAcknowledged() {
	x.t.Helper()
	for _, e := range x.engines {
		if sent := e.sent.Load(); sent > e.acked.Load() {
			await(x.t, 30*time.Second, func() string {
				if l := listenerOf(x.t, x.readyNode(), e.id); l.Acknowledged == nil || int64(*l.Acknowledged) < sent-1 {
					return fmt.Sprintf("batch %d of engine %s is not acknowledged: %+v", sent-1, e.id, l)
				}
				return ""
			})
			e.acked.Store(sent)
		}
	}
}

// onlyDelays accepts the marks for delays, which maintenance may cause on a busy machine.
func onlyDelays(missing []string) bool {
	return len(missing) > 0 && !slices.ContainsFunc(missing, func(m string) bool { return !strings.HasSuffix(m, search.SlowHandover) && !api.IsBacklog(m) })
}

// check queries chat k. The response must be current and complete but for delays, and every
// score that of some moment between the acknowledged batch and the latest.
func (x *chatTraffic) check(url string, k int) {
	var acked []int
	for _, e := range x.engines {
		acked = append(acked, int(e.acked.Load()))
	}
	fail := func(format string, args ...any) {
		if x.bad.Add(1) <= 5 {
			x.t.Errorf("%s %s, chat %d: %s", time.Now().Format("15:04:05.000"), url, k, fmt.Sprintf(format, args...))
		}
	}
	ans, err := tryQuery(url, chatModel, chat(k))
	if err != nil || ans.Stale || ans.Partial && !onlyDelays(ans.Missing) {
		fail("error %v, stale %t, missing %q", err, ans.Stale, ans.Missing)
		return
	}
	if ans.Partial {
		x.slow.Add(1)
	}
	for i, e := range x.engines {
		right := map[int]bool{}
		for n := acked[i]; n <= int(e.sent.Load()); n++ {
			right[chatScore(k, n)] = true
		}
		if got := ans.Scores[strconv.Itoa(i)]["0"] / blockTokens; !right[got] {
			fail("engine %d scores %d blocks, want one of %v", i, got, right)
		} else if len(right) == 1 {
			x.exact.Add(1)
		}
	}
}

// run publishes and queries until stop is called.
func (x *chatTraffic) run() (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(20 * time.Millisecond) {
			for _, e := range x.engines {
				e.publish()
			}
		}
	})
	for range 2 {
		running.Go(func() {
			for ; ctx.Err() == nil; time.Sleep(pace) {
				x.check(x.readyNode(), rand.IntN(int(x.engines[0].sent.Load())+1))
			}
		})
	}
	stop = func() { cancel(); running.Wait() }
	x.t.Cleanup(stop)
	return stop
}

// terminate stops a node with SIGTERM and waits for its exit.
func (c *processes) terminate(name string) {
	c.tb.Helper()
	p := c.nodes[name]
	c.signal(name, syscall.SIGTERM)
	delete(c.nodes, name)
	if err := p.Wait(45 * time.Second); err != nil {
		c.tb.Fatalf("%s %v", name, err)
	}
}

func (c *processes) awaitReady(name string) {
	c.tb.Helper()
	await(c.tb, 60*time.Second, func() string {
		if status, body := call(c.tb, "GET", c.nodes[name].url+"/ready", nil, nil); status != http.StatusOK {
			return name + ": " + body
		}
		return ""
	})
}

// Promise 9: a rolling restart that waits only for /ready, a join and a leave cause no failed,
// marked or wrong response and lose no block. Then all nodes stop together and write snapshots.
func TestPromise9Maintenance(t *testing.T) {
	testtier.System.Require(t)
	// A starved node is a failure, not maintenance, so no other test runs meanwhile and detection is slow.
	flags := []string{"--drain-delay", "1s", "--stripe-from", "1000", "--detection", "5s", "--dead-worker-after", "300ms"}
	c := startCluster(t, 3, flags...)
	x := startChats(t, c)
	incarnations, _ := c.workerIncarnations(len(x.engines))
	dead := x.addDeadWorker()
	stop := x.run()

	for _, name := range []string{"n3", "n2", "n1"} {
		c.terminate(name)
		c.start(name, flags...)
		x.follow(c)
		c.awaitReady(name)
	}
	x.awaitAcknowledged()
	c.start("n4", flags...)
	x.follow(c)
	c.awaitReady("n4")
	leaver := c.findMember(func(m memberView) bool { return m.Sources > 2 })
	if status, body := call(t, "POST", x.readyNode()+"/members/"+leaver+"/leave", nil, nil); status != http.StatusAccepted {
		t.Fatalf("leave: HTTP %d %s", status, body)
	}
	c.awaitGone(leaver)
	c.awaitBalanced(3)
	stop()

	x.awaitAcknowledged()
	for k := range int(x.engines[0].sent.Load()) {
		x.check(x.readyNode(), k)
	}
	if status, body := call(t, "POST", x.readyNode()+"/unregister", map[string]any{"instance_id": dead, "model_name": chatModel}, nil); status != http.StatusOK {
		t.Fatalf("unregister: HTTP %d %s", status, body)
	}
	after, _ := c.workerIncarnations(len(x.engines))
	if fmt.Sprint(after) != fmt.Sprint(incarnations) {
		t.Errorf("incarnations changed from %v to %v", incarnations, after)
	}
	t.Logf("%d batches per busy engine; %d scores had one right value; %d responses met a slow handover; %d checks failed",
		x.engines[0].sent.Load(), x.exact.Load(), x.slow.Load(), x.bad.Load())

	names := sortedNames(c.nodes)
	c.stopAll()
	for _, name := range names {
		if files, _ := filepath.Glob(filepath.Join(c.dir, name, "*.snap*")); len(files) == 0 {
			t.Errorf("%s wrote no snapshot", name)
		}
	}
}
