package link

import (
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// Two idle nodes each send one message per Idle, which carries the stamp for one direction and the echo for the
// other. Their sessions stay current.
func TestIdleLinks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t, 1, "a", "b")
		f.startAll()
		defer f.stopAll()
		a, b := f.nodes[0], f.nodes[1]
		a.session("b", Session{})
		b.session("a", Session{})
		time.Sleep(3 * time.Second)
		counts := map[string]*atomic.Int64{"a": {}, "b": {}}
		count := func(from, to string) {
			f.net.SetMeshFault(from, to, func(m []byte) []time.Duration {
				counts[from].Add(1)
				if kind(m[3]) != kindBoth {
					t.Errorf("%s sent a message of kind %d", from, m[3])
				}
				return []time.Duration{0}
			})
		}
		count("a", "b")
		count("b", "a")
		const beats = 40
		time.Sleep(beats * a.cfg.Idle)
		synctest.Wait()
		f.net.SetMeshFault("a", "b", nil)
		f.net.SetMeshFault("b", "a", nil)
		for _, n := range f.nodes {
			if got := counts[n.name].Load(); got < beats-1 || got > beats+1 {
				t.Errorf("%s sent %d messages in the time of %d", n.name, got, beats)
			}
		}
		for _, n := range f.nodes {
			for peer, st := range n.PeerStats() {
				if !st.Current || st.Lapsed || st.Silences > 0 || st.SessionsOut != 1 {
					t.Errorf("%s to %s: %+v", n.name, peer, st)
				}
			}
		}
		if bad := f.chk.failures(); bad != nil {
			t.Error(lines(bad))
		}
	})
}

func (n *testNode) queueAndFlush(s Session, payload []byte) (uint64, error) {
	defer n.Flush()
	return n.Queue(s, payload)
}

// A frame after a pause is transmitted immediately. Frames that follow are batched: those of Send for FlushDelay, and
// those of Queue for CoalescePeriod.
func TestFlushDelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t, 1, "a", "b")
		f.cfg = func(c *Config) { c.Window, c.Retention = 1<<20, 1<<20 }
		f.startAll()
		defer f.stopAll()
		a := f.nodes[0]
		s := a.session("b", Session{})
		time.Sleep(a.cfg.Idle + 123*time.Microsecond)
		before := a.PeerStats()["b"].MessagesOut
		if err := a.send(s, 10); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		if got := a.PeerStats()["b"].MessagesOut - before; got != 1 {
			t.Errorf("a frame after a pause made %d messages at once, want 1", got)
		}
		for range 200 { // queued frames wait only once the hub is busy
			if err := a.send(s, 10); err != nil {
				t.Fatal(err)
			}
		}
		time.Sleep(a.cfg.FlushDelay)
		synctest.Wait()
		for _, c := range []struct {
			name  string
			send  func(Session, []byte) (uint64, error)
			every time.Duration
		}{{"Send", a.Send, a.cfg.FlushDelay}, {"Queue", a.queueAndFlush, a.cfg.CoalesceDelay / 8}} {
			before = a.PeerStats()["b"].MessagesOut
			const each, many = 50 * time.Microsecond, 1000
			for range many {
				if _, err := c.send(s, []byte("x")); err != nil {
					t.Fatal(err)
				}
				time.Sleep(each)
			}
			time.Sleep(a.cfg.FlushDelay)
			synctest.Wait()
			st := a.PeerStats()["b"]
			if most := uint64(many*each/c.every) + 3; st.MessagesOut-before > most {
				t.Errorf("%s: %d frames in %v made %d messages, want at most %d", c.name, many, many*each, st.MessagesOut-before, most)
			}
			if st.Sent != st.Last {
				t.Errorf("%s: %d of %d frames have been sent", c.name, st.Sent, st.Last)
			}
		}
	})
}

// At low rates, Flush transmits the queued frames on the caller's goroutine, in one message per peer. A busy
// hub waits for the next batch, unless a Send shortens the wait.
func TestQueueAndFlush(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t, 1, "a", "b", "c")
		f.startAll()
		defer f.stopAll()
		a := f.nodes[0]
		to := []Session{a.session("b", Session{}), a.session("c", Session{})}
		time.Sleep(a.cfg.Idle + 3*a.cfg.CoalesceDelay)
		synctest.Wait()
		messages := func() (n uint64) {
			for _, st := range a.PeerStats() {
				n += st.MessagesOut
			}
			return n
		}
		before := messages()
		for range 5 {
			for _, s := range to {
				if _, err := a.Queue(s, []byte("x")); err != nil {
					t.Fatal(err)
				}
			}
		}
		synctest.Wait()
		if got := messages() - before; got != 0 {
			t.Errorf("%d messages before the flush", got)
		}
		a.Flush()
		if got := messages() - before; got != 2 {
			t.Errorf("%d messages with the flush, want one for each peer", got)
		}
		queue := func() {
			if _, err := a.Queue(to[0], []byte("x")); err != nil {
				t.Fatal(err)
			}
			a.Flush()
		}
		for range 100 {
			time.Sleep(10 * time.Millisecond)
			before := a.PeerStats()["b"].Sent
			if queue(); a.PeerStats()["b"].Sent == before {
				t.Fatal("a frame waits at 100 frames per second")
			}
		}
		for _, urgent := range []bool{false, true} {
			time.Sleep(30*a.cfg.CoalesceDelay + time.Millisecond)
			queue() // is transmitted immediately, and starts the window in which the rate is measured
			synctest.Wait()
			// One Flush for the burst: Run would otherwise choose its delay from part of it.
			for range 200 {
				if _, err := a.Queue(to[0], []byte("x")); err != nil {
					t.Fatal(err)
				}
			}
			a.Flush()
			time.Sleep(time.Microsecond)
			want := a.CoalescePeriod() - time.Duration(time.Now().UnixNano())%a.CoalescePeriod()
			if urgent { // the transmission for Send includes the queued frames
				want = a.cfg.FlushDelay
				if _, err := a.Send(to[1], []byte("x")); err != nil {
					t.Fatal(err)
				}
			}
			before, begun := a.PeerStats()["b"].Sent, time.Now()
			for a.PeerStats()["b"].Sent == before && time.Since(begun) < time.Second {
				time.Sleep(100 * time.Microsecond)
			}
			if took := time.Since(begun); took < want*9/10 || took > want*11/10 {
				t.Errorf("what a busy hub queued went after %v, want %v (something was sent: %v)", took, want, urgent)
			}
		}
	})
}

// An acknowledgement piggybacks on frames in the reverse direction, or is sent alone after AckDelay. It is sent
// immediately if many bytes are unacknowledged.
func TestAckPiggybacking(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t, 1, "a", "b")
		f.cfg = func(c *Config) { c.AckDelay = 10 * time.Millisecond }
		f.delay = nil // apply frames on arrival
		f.startAll()
		defer f.stopAll()
		a, b := f.nodes[0], f.nodes[1]
		there, back := a.session("b", Session{}), b.session("a", Session{})
		var alone atomic.Int64
		f.net.SetMeshFault("b", "a", func(m []byte) []time.Duration {
			if kind(m[3]) == kindAck {
				alone.Add(1)
			}
			return []time.Duration{0}
		})
		begin := func() uint64 {
			// Start halfway between two rounds of idle messages.
			time.Sleep(2*a.cfg.Idle - time.Duration(time.Now().UnixNano())%a.cfg.Idle + a.cfg.Idle/2)
			synctest.Wait()
			alone.Store(0)
			return a.PeerStats()["b"].Last
		}
		send := func(from *testNode, s Session, size int) {
			if err := from.send(s, size); err != nil {
				t.Fatal(err)
			}
			synctest.Wait()
		}
		acked := func() uint64 { return a.PeerStats()["b"].Acked }

		last := begin()
		send(a, there, 10)
		if got := acked(); got != last {
			t.Errorf("acknowledged up to %d at once, want %d", got, last)
		}
		time.Sleep(a.cfg.AckDelay)
		synctest.Wait()
		if got := acked(); got != last+1 || alone.Load() != 1 {
			t.Errorf("after the delay acknowledged up to %d by %d messages, want %d by one", got, alone.Load(), last+1)
		}

		last = begin()
		send(a, there, 10)
		time.Sleep(a.cfg.AckDelay / 2)
		send(b, back, 10)
		if got := acked(); got != last+1 || alone.Load() != 0 {
			t.Errorf("with a frame the other way acknowledged up to %d, and %d messages alone", got, alone.Load())
		}

		last = begin()
		send(a, there, int(a.cfg.Window/urgentAckDivisor))
		if got := acked(); got != last+1 {
			t.Errorf("%d bytes are not acknowledged at once", a.cfg.Window/urgentAckDivisor)
		}
	})
}

// FlushCoalesced transmits immediately in the first half of a period, and waits for the next period in the
// second.
func TestFlushCoalesced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t, 1, "a", "b")
		f.startAll()
		defer f.stopAll()
		a := f.nodes[0]
		to, period := a.session("b", Session{}), a.cfg.CoalesceDelay/8
		sentAtOnce := func(offset time.Duration) bool {
			time.Sleep(period - time.Duration(time.Now().UnixNano())%period + offset)
			before := a.PeerStats()["b"].Sent
			for range 200 {
				if _, err := a.Queue(to, []byte("x")); err != nil {
					t.Fatal(err)
				}
			}
			a.FlushCoalesced()
			return a.PeerStats()["b"].Sent > before
		}
		for range 10 {
			sentAtOnce(0)
		}
		if got := a.CoalescePeriod(); got != period {
			t.Fatalf("period %v, want %v", got, period)
		}
		if early, late := sentAtOnce(period/4), sentAtOnce(period*3/4); !early || late {
			t.Errorf("sent at once early in the period: %t, late: %t", early, late)
		}
	})
}

func TestCoalescePeriodGrowsWithThePeers(t *testing.T) {
	for members, want := range map[int]time.Duration{3: 2500 * time.Microsecond, 5: 5 * time.Millisecond, 8: 10 * time.Millisecond, 12: 20 * time.Millisecond} {
		synctest.Test(t, func(t *testing.T) {
			f := newFleet(t, 1, strings.Split("abcdefghijkl"[:members], "")...)
			f.startAll()
			defer f.stopAll()
			a := f.nodes[0]
			to := a.session("b", Session{})
			a.CoalescePeriod() // starts the window in which the rate is measured
			for range 200 {
				if _, err := a.Queue(to, []byte("x")); err != nil {
					t.Fatal(err)
				}
			}
			if got := a.CoalescePeriod(); got != want {
				t.Errorf("%d members: the period is %v, want %v", members, got, want)
			}
		})
	}
}
