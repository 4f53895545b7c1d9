package link

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/kvcluster/kvcluster/transport"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// checker records the frames sent and validates the Handler calls of all nodes. Sessions are normalized by key.
type checker struct {
	t  testing.TB
	mu struct {
		sync.Mutex
		failures  []string
		sent      map[Session][]string // payloads accepted by the sender
		lapsed    map[Session]bool
		without   map[Session]int  // frames that the sender may have acknowledged without the receiver
		ended     map[Session]bool // sessions that have ended and lapsed
		applied   map[Session]uint64
		delivered map[Session]int
		acked     map[Session]uint64
		newest    map[string]Session // by "receiver boot < sender name"
		total     struct{ frames, sessions, lost, silences, resumed, lapses int }
	}
}

func newChecker(t testing.TB) *checker {
	chk := &checker{t: t}
	chk.mu.sent, chk.mu.lapsed, chk.mu.without, chk.mu.ended = map[Session][]string{}, map[Session]bool{}, map[Session]int{}, map[Session]bool{}
	chk.mu.applied, chk.mu.delivered, chk.mu.acked, chk.mu.newest = map[Session]uint64{}, map[Session]int{}, map[Session]uint64{}, map[string]Session{}
	return chk
}

func (chk *checker) failLocked(format string, args ...any) {
	if len(chk.mu.failures) < 10 {
		chk.mu.failures = append(chk.mu.failures, fmt.Sprintf(format, args...))
	}
}

func (chk *checker) failures() []string {
	chk.mu.Lock()
	defer chk.mu.Unlock()
	return append([]string(nil), chk.mu.failures...)
}

// testNode is a hub with a test application, which applies delivered frames asynchronously.
type testNode struct {
	*Hub
	chk    *checker
	name   string
	cancel context.CancelFunc
	done   chan struct{}
	delay  func() time.Duration // time to apply a frame; nil = none

	apply chan applyItem
	mu    struct {
		sync.Mutex
		up      map[string]Session // outgoing sessions, by peer
		in      map[string]Session // newest incoming sessions, by peer
		updated chan struct{}      // closed at the next change
	}
}

type applyItem struct {
	s Session
	n uint64
}

func testConfig(name string, boot uint64, bind string) Config {
	return Config{
		Name: name, Cluster: "test", Boot: boot, Bind: bind, Window: 2000, Retention: 100_000, MaxPayload: 50_000,
		Heartbeat: 100 * time.Millisecond, Timeout: time.Second,
		Logger: slog.New(slog.NewTextHandler(io.Discard, nil)),
	}
}

func startNode(chk *checker, net transport.MeshNetwork, cfg Config, delay func() time.Duration) *testNode {
	n := &testNode{chk: chk, name: cfg.Name, done: make(chan struct{}), delay: delay, apply: make(chan applyItem, 100_000)}
	n.mu.up, n.mu.in, n.mu.updated = map[string]Session{}, map[string]Session{}, make(chan struct{})
	var err error
	if n.Hub, err = New(cfg, net, n); err != nil {
		chk.t.Fatal(err)
	}
	if _, err = n.Listen(); err != nil {
		chk.t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	n.cancel = cancel
	var wg sync.WaitGroup
	wg.Go(func() {
		if err := n.Run(ctx); err != nil {
			chk.t.Errorf("run: %v", err)
		}
	})
	wg.Go(func() { n.applier(ctx) })
	go func() {
		wg.Wait()
		close(n.done)
	}()
	return n
}

func (n *testNode) stop() {
	n.cancel()
	<-n.done
}

func (n *testNode) applier(ctx context.Context) {
	for {
		select {
		case it := <-n.apply:
			if n.delay != nil {
				select {
				case <-time.After(n.delay()):
				case <-ctx.Done():
					return
				}
			}
			n.ack(it)
		case <-ctx.Done():
			return
		}
	}
}

func (n *testNode) ack(it applyItem) {
	n.chk.mu.Lock()
	n.chk.mu.applied[key(it.s)] = it.n
	n.chk.mu.Unlock()
	n.Ack(it.s, it.n)
}

func (n *testNode) changed() {
	close(n.mu.updated)
	n.mu.updated = make(chan struct{})
}

// session waits for an outgoing session to peer that differs from not.
func (n *testNode) session(peer string, not Session) Session {
	n.chk.t.Helper()
	for deadline := time.After(20 * time.Second); ; {
		n.mu.Lock()
		s, ok := n.mu.up[peer]
		updated := n.mu.updated
		n.mu.Unlock()
		if ok && s != not {
			return s
		}
		select {
		case <-updated:
		case <-deadline:
			n.chk.t.Fatalf("%s has no new session to %s: %+v", n.name, peer, n.PeerStats()[peer])
		}
	}
}

// incoming returns the newest incoming session from peer.
func (n *testNode) incoming(peer string) Session {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.mu.in[peer]
}

// send sends a frame whose payload names its session and number, padded by long bytes.
func (n *testNode) send(s Session, long int) error {
	chk := n.chk
	chk.mu.Lock()
	defer chk.mu.Unlock()
	k := key(s)
	payload := fmt.Sprintf("%s %v %d %s", n.name, k, len(chk.mu.sent[k])+1, make([]byte, long))
	send := n.Send
	if len(payload)%2 == 0 { // exercise both Send and Queue in every test
		send = n.Queue
		defer n.Flush()
	}
	number, err := send(s, []byte(payload))
	if err != nil {
		return err
	}
	chk.mu.sent[k] = append(chk.mu.sent[k], payload)
	if int(number) != len(chk.mu.sent[k]) {
		chk.failLocked("frame %d of %v has number %d", len(chk.mu.sent[k]), s, number)
	}
	if chk.mu.lapsed[k] {
		chk.mu.without[k] = len(chk.mu.sent[k])
	}
	return nil
}

func (n *testNode) OnSession(s Session) {
	chk := n.chk
	chk.mu.Lock()
	defer chk.mu.Unlock()
	chk.mu.total.sessions++
	at := fmt.Sprint(n.cfg.Boot, "<", s.Peer)
	if s.ReceiverBoot != n.cfg.Boot || s.Number <= chk.mu.newest[at].Number {
		chk.failLocked("%s takes up %v after %v", n.name, s, chk.mu.newest[at])
	}
	chk.mu.newest[at] = s
	n.mu.Lock()
	n.mu.in[s.Peer] = s
	n.changed()
	n.mu.Unlock()
}

func (n *testNode) OnFrame(s Session, number uint64, payload []byte) {
	chk := n.chk
	chk.mu.Lock()
	defer chk.mu.Unlock()
	k := key(s)
	chk.mu.total.frames++
	if cur := chk.mu.newest[fmt.Sprint(n.cfg.Boot, "<", s.Peer)]; cur != s {
		chk.failLocked("%s gets frame %d of %v, current is %v", n.name, number, s, cur)
	}
	if int(number) != chk.mu.delivered[k]+1 {
		chk.failLocked("%s gets frame %d of %v after %d", n.name, number, s, chk.mu.delivered[k])
	}
	if sent := chk.mu.sent[k]; number == 0 || len(sent) < int(number) || sent[number-1] != string(payload) {
		chk.failLocked("%s gets as frame %d of %v: %.60q", n.name, number, s, payload)
	}
	chk.mu.delivered[k] = int(number)
	n.apply <- applyItem{s, number}
}

func (n *testNode) OnSilence(s Session) {
	n.chk.mu.Lock()
	defer n.chk.mu.Unlock()
	n.chk.mu.total.silences++
}

func (n *testNode) OnResume(s Session) {
	n.chk.mu.Lock()
	defer n.chk.mu.Unlock()
	n.chk.mu.total.resumed++
}

func (n *testNode) OnPeer(s Session, up bool) {
	n.chk.mu.Lock()
	if !up {
		n.chk.mu.total.lost++
	}
	n.chk.mu.Unlock()
	n.mu.Lock()
	defer n.mu.Unlock()
	if up {
		n.mu.up[s.Peer] = s
	} else {
		delete(n.mu.up, s.Peer)
	}
	n.changed()
}

func (n *testNode) OnAck(s Session, number uint64) {
	chk := n.chk
	chk.mu.Lock()
	defer chk.mu.Unlock()
	k := key(s)
	if number > chk.mu.applied[k] || number <= chk.mu.acked[k] {
		chk.failLocked("%s hears that %d of %v is applied after %d, applied is %d", n.name, number, s, chk.mu.acked[k], chk.mu.applied[k])
	}
	chk.mu.acked[k] = number
}

func (n *testNode) OnLapse(s Session, lapsed bool) {
	chk := n.chk
	chk.mu.Lock()
	defer chk.mu.Unlock()
	k := key(s)
	chk.mu.lapsed[k] = lapsed
	if lapsed {
		chk.mu.total.lapses++
		chk.mu.without[k] = len(chk.mu.sent[k])
		n.mu.Lock()
		if n.mu.up[s.Peer] != s {
			chk.mu.ended[k] = true
		}
		n.mu.Unlock()
	}
}

// checkCurrent verifies that each current session has delivered all frames acknowledged without it, and that
// its sender has not given it up.
func (n *testNode) checkCurrent() {
	n.mu.Lock()
	in := make([]Session, 0, len(n.mu.in))
	for _, s := range n.mu.in {
		in = append(in, s)
	}
	n.mu.Unlock()
	chk := n.chk
	for _, s := range in {
		chk.mu.Lock()
		k := key(s)
		if n.Current(s) && (chk.mu.delivered[k] < chk.mu.without[k] || chk.mu.ended[k]) {
			chk.failLocked("%s is current in %v with %d frames; acknowledged without it: %d, over: %v", n.name, s, chk.mu.delivered[k], chk.mu.without[k], chk.mu.ended[k])
		}
		chk.mu.Unlock()
	}
}

// quiet reports whether all frames sent to a peer are delivered and acknowledged, and the session is current.
func (n *testNode) quiet(to *testNode) bool {
	n.mu.Lock()
	s, ok := n.mu.up[to.name]
	n.mu.Unlock()
	if !ok {
		return false
	}
	to.mu.Lock()
	in := to.mu.in[n.name]
	to.mu.Unlock()
	chk := n.chk
	chk.mu.Lock()
	defer chk.mu.Unlock()
	k := key(s)
	return key(in) == k && chk.mu.delivered[k] == len(chk.mu.sent[k]) && chk.mu.acked[k] == uint64(len(chk.mu.sent[k])) && !chk.mu.lapsed[k] && to.Current(in)
}

// awaitQuiet waits until both directions of all pairs are quiet.
func awaitQuiet(nodes []*testNode, limit time.Duration) error {
	deadline := time.Now().Add(limit)
	for {
		busy := ""
		for _, a := range nodes {
			for _, b := range nodes {
				if a != b && !a.quiet(b) {
					busy = fmt.Sprintf("%s to %s: out %+v; in %+v", a.name, b.name, a.PeerStats()[b.name], b.PeerStats()[a.name])
				}
			}
		}
		if busy == "" {
			return nil
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("not quiet after %v: %s", limit, busy)
		}
		time.Sleep(10 * time.Millisecond)
	}
}
