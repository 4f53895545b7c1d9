package e2e

import (
	"context"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/cluster/node"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/reference"
	"github.com/kvcluster/kvcluster/transport"
)

// tooSlow is the stopwatch time after which an operation counts as blocked by another. Normally an event is
// visible within milliseconds.
const tooSlow = 2 * time.Second

// stopwatch returns a function that reports the wall time since this call, or the CPU time of the
// process if that is less. The nodes and a flood run in this process, so its CPU time keeps
// advancing while an operation is blocked, but not while other processes have the cores.
func stopwatch() func() time.Duration {
	cpu := func() time.Duration {
		var u syscall.Rusage
		_ = syscall.Getrusage(syscall.RUSAGE_SELF, &u) // fails only for invalid arguments
		return time.Duration(u.Utime.Nano() + u.Stime.Nano())
	}
	wall, used := time.Now(), cpu()
	return func() time.Duration { return min(time.Since(wall), cpu()-used) }
}

// minSamples is the minimum number of batches and queries to measure.
const minSamples = 5

// Promise 8: a slow component delays no other. A healthy stream's events and queries stay fast beside stalled
// streams, hung replay endpoints, unresolvable names, a flood, and clients that send slowly or never read.
func TestPromise8NothingWaits(t *testing.T) {
	testtier.System.Require(t)
	var measuring atomic.Bool
	check := func(tb testing.TB, edit func(*node.Config)) { nothingWaits(tb, edit, &measuring) }
	stall := func() {
		for elapsed := stopwatch(); measuring.Load() && elapsed() < 2*tooSlow; {
			time.Sleep(10 * time.Millisecond)
		}
	}
	check(t, nil)
	mustFail(t, "an ingest loop waits for one slot's lane", breakIndex(brokenIndex{write: func(w indexer.Writer, f indexer.Frame) error {
		if f.Header().Slot != 0 { // the healthy engine registers first and has slot 0
			stall()
		}
		return w.Write(f)
	}}), check)
	var mu sync.Mutex
	mustFail(t, "queries wait for a long one", breakIndex(brokenIndex{match: func(r indexer.Reader, q indexer.Query, out *reference.Scores) {
		mu.Lock()
		defer mu.Unlock()
		if len(q.Locals) > 1000 {
			stall()
		}
		reference.Match(r, q, out)
	}}), check)
}

func nothingWaits(tb testing.TB, edit func(*node.Config), measuring *atomic.Bool) {
	const name = "slow"
	url := startNode(tb, func(c *node.Config) {
		c.Ingest.Loops = 1 // all streams share one thread
		c.Ingest.ReplayTimeout = time.Minute
		if edit != nil {
			edit(c)
		}
	})
	net := newSockets(tb)
	prompt := newManualEngine(tb, net, url, name, 71, nil)
	p := makePrompt(1, 0, 12, 6)
	prompt.store(p, 0, 12, indexer.Device)
	prompt.settle(p)

	ctx, stop := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer stop()
	deaf := listenSilent(tb)
	for i := range 5 { // stalled streams, closed ports and unresolvable names
		for k, endpoint := range []string{"tcp://" + deaf, "tcp://127.0.0.1:1", fmt.Sprintf("tcp://nowhere%d.invalid:5557", i)} {
			body := map[string]any{"instance_id": 1000 + 10*i + k, "endpoint": endpoint, "replay_endpoint": endpoint, "model_name": name, "block_size": blockTokens}
			if status, ans := call(tb, "POST", url+"/register", body, nil); status != 201 {
				tb.Fatalf("register %s: HTTP %d %s", endpoint, status, ans)
			}
		}
	}
	hung := newHung(tb, net, url, name, 72, deaf)
	flood := newManualEngine(tb, net, url, name, 73, nil)
	wg.Go(func() {
		long := makePrompt(500, 0, 2000, 0)
		all := make([]int, 2000)
		for i := range all {
			all[i] = i
		}
		for ctx.Err() == nil {
			flood.store(long, 0, 2000, indexer.Device)
			flood.remove(long, indexer.Device, all[1000:]...)
			flood.send()
			hung.store(long, 0, 10, indexer.Device)
			hung.send()
			hung.seq++ // a gap after every batch, with a hung replay endpoint
		}
	})
	for range 20 {
		wg.Go(func() { trickle(ctx, tb, url) })
		wg.Go(func() { refuseToRead(ctx, tb, url) })
	}
	// The flood has no limit, so the node may fall behind it and must then mark its responses.
	huge := makePrompt(600, 0, 8000, 0)
	wg.Go(func() {
		for ctx.Err() == nil {
			queryAccepting(tb, url, name, huge, onlyDelays)
		}
	})

	var events, queries latencies
	measuring.Store(true)
	defer measuring.Store(false)
	for total := stopwatch(); (total() < 3*time.Second || events.n < minSamples) && max(events.worst, queries.worst) <= tooSlow && !tb.Failed(); {
		elapsed := stopwatch()
		missing := prompt.mark(p)
		prompt.send()
		for missing() != "" {
			if elapsed() > tooSlow {
				tb.Errorf("a batch of a healthy stream is not visible after %v", tooSlow)
				break
			}
		}
		events.add(elapsed())
		elapsed = stopwatch()
		if n := queryAccepting(tb, url, name, p, onlyDelays).Scores[prompt.id]["0"] / blockTokens; n != 12 {
			tb.Errorf("the healthy stream scores %d blocks, want 12", n)
		}
		queries.add(elapsed())
	}
	tb.Logf("beside all that is slow: batch to visible %v, query %v", &events, &queries)
	if events.worst > tooSlow || queries.worst > tooSlow {
		tb.Errorf("a batch took %v to be visible, a query %v; more than %v means that something waits", events.worst, queries.worst, tooSlow)
	}
}

type latencies struct {
	n          int
	sum, worst time.Duration
}

func (l *latencies) add(d time.Duration) {
	l.n++
	l.sum += d
	l.worst = max(l.worst, d)
}

func (l *latencies) String() string {
	return fmt.Sprintf("%v on average, %v at worst of %d", (l.sum / time.Duration(max(1, l.n))).Round(time.Microsecond), l.worst.Round(time.Microsecond), l.n)
}

// listenSilent returns the address of a listener that accepts connections and never responds.
func listenSilent(tb testing.TB) string {
	tb.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		tb.Fatal(err)
	}
	var wg sync.WaitGroup
	wg.Go(func() {
		var open []net.Conn
		for {
			c, err := l.Accept()
			if err != nil {
				break
			}
			open = append(open, c)
		}
		for _, c := range open {
			c.Close()
		}
	})
	tb.Cleanup(func() {
		l.Close()
		wg.Wait()
	})
	return l.Addr().String()
}

// newHung registers an engine whose replay endpoint accepts connections and never responds.
func newHung(tb testing.TB, network transport.Network, url, model string, id int, deaf string) *manualEngine {
	tb.Helper()
	e := &manualEngine{tb: tb, net: network, id: fmt.Sprint(id), url: url, model: model, noReplay: true}
	e.open("tcp://127.0.0.1:0", "")
	tb.Cleanup(e.close)
	body := map[string]any{"instance_id": id, "endpoint": e.pub.Endpoint(), "replay_endpoint": "tcp://" + deaf, "model_name": model, "block_size": blockTokens}
	if status, ans := call(tb, "POST", url+"/register", body, nil); status != 201 {
		tb.Fatalf("register: HTTP %d %s", status, ans)
	}
	return e
}

// trickle sends a query a byte at a time.
func trickle(ctx context.Context, tb testing.TB, url string) {
	c, err := net.Dial("tcp", strings.TrimPrefix(url, "http://"))
	if err != nil {
		tb.Errorf("slow client: %v", err)
		return
	}
	defer c.Close()
	fmt.Fprintf(c, "POST /query HTTP/1.1\r\nHost: slow\r\nContent-Type: application/json\r\nContent-Length: 1000000\r\n\r\n")
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(50 * time.Millisecond):
		}
		if _, err := io.WriteString(c, "{"); err != nil {
			return // the node closed the connection, which is also correct
		}
	}
}

// refuseToRead requests a dump and never reads it.
func refuseToRead(ctx context.Context, tb testing.TB, url string) {
	c, err := net.Dial("tcp", strings.TrimPrefix(url, "http://"))
	if err != nil {
		tb.Errorf("slow client: %v", err)
		return
	}
	defer c.Close()
	if err := c.(*net.TCPConn).SetReadBuffer(4096); err != nil {
		tb.Errorf("slow client: %v", err)
	}
	fmt.Fprintf(c, "GET /dump HTTP/1.1\r\nHost: slow\r\n\r\n")
	<-ctx.Done()
}
