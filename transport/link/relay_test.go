package link

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// With production timing, a network partition in one or both directions neither ends nor silences a session.
func TestRelay(t *testing.T) {
	for _, both := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			f := newFleet(t, 1, "a", "b", "c", "d")
			f.cfg = func(c *Config) { c.Heartbeat, c.Timeout = 0, 0 }
			f.startAll()
			defer f.stopAll()
			a, b := f.nodes[0], f.nodes[1]
			s := a.session("b", Session{})
			b.Handle("who", func(_ context.Context, peer string, _ []byte) ([]byte, error) { return []byte(peer), nil })
			works := func(when string, relayed bool) {
				t.Helper()
				if err := a.send(s, 100); err != nil {
					t.Fatalf("%s: %v", when, err)
				}
				time.Sleep(2500 * time.Millisecond)
				if caller, err := a.Call(t.Context(), "b", "who", nil); err != nil || string(caller) != "a" {
					t.Errorf("%s: the call came from %q: %v", when, caller, err)
				}
				out, in := a.PeerStats()["b"], b.PeerStats()["a"]
				if out.Acked != out.Last || in.Silences+out.Silences > 0 || out.Cut != relayed || (a.Relay("b") != "") != relayed {
					t.Errorf("%s:\n%+v\n%+v", when, out, in)
				}
			}
			works("before", false)
			if n := f.nodes[2].Stats().Relayed + f.nodes[3].Stats().Relayed; n > 0 {
				t.Errorf("%d bytes were relayed without a cut", n)
			}
			f.net.CutMesh("a", "b")
			if both {
				f.net.CutMesh("b", "a")
			}
			works("cut", true)
			f.net.CutMesh(a.Relay("b"), "b")
			works("relay cut", true)
			f.heal()
			works("healed", false)

			for _, from := range []string{"a", "c", "d"} {
				f.net.CutMesh(from, "b")
			}
			time.Sleep(10 * time.Second)
			if st := b.PeerStats()["a"]; !st.Cut || st.Relay != "" || st.Current {
				t.Errorf("without any path: %+v", st)
			}
			if bad := f.chk.failures(); bad != nil {
				t.Error(lines(bad))
			}
		})
	}
}

func TestOnlyALongCutOfALivePeerLasts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t, 1, "a", "b", "c")
		f.cfg = func(c *Config) { c.Heartbeat, c.Timeout = 0, 0 }
		f.startAll()
		defer f.stopAll()
		a := f.nodes[0]
		time.Sleep(2 * time.Second)
		f.net.CutMesh("b", "a")
		time.Sleep(2 * time.Second)
		if a.Relay("b") != "c" || a.CutLasts("b", time.Hour) {
			t.Error("after 2 s: want a relay, and no lasting cut")
		}
		time.Sleep(2 * time.Second)
		if !a.CutLasts("b", time.Hour) {
			t.Error("a cut of 4 s does not last")
		}
		if a.CutLasts("b", time.Second) {
			t.Error("the time before the peer's restart counts")
		}
		f.heal()
		time.Sleep(time.Second)
		if a.CutLasts("b", time.Hour) || a.CutLasts("unknown", time.Hour) {
			t.Error("a cut lasts after the repair")
		}
	})
}

func TestRelaysAreLoggedOnceWithTheirCause(t *testing.T) {
	for name, c := range map[string]struct {
		overloaded                bool
		faults                    int
		each                      time.Duration
		wantNetwork, wantOverload int
	}{
		"brief delays":      {faults: 20, each: 2 * time.Second},
		"overload":          {overloaded: true, faults: 20, each: 6 * time.Second, wantOverload: 1},
		"lasting partition": {faults: 1, each: time.Minute, wantNetwork: 1},
		"two partitions":    {faults: 2, each: time.Minute, wantNetwork: 2},
	} {
		var log strings.Builder
		synctest.Test(t, func(t *testing.T) {
			f := newFleet(t, 1, "a", "b", "c")
			f.cfg = func(cfg *Config) {
				cfg.Heartbeat, cfg.Timeout = 0, 0
				cfg.Congested = func(string) bool { return c.overloaded }
				if cfg.Name == "a" {
					cfg.Logger = slog.New(slog.NewTextHandler(&log, nil))
				}
			}
			f.startAll()
			defer f.stopAll()
			for range c.faults {
				time.Sleep(2 * time.Second)
				f.net.CutMesh("b", "a")
				time.Sleep(c.each)
				if f.nodes[0].Relay("b") != "c" {
					t.Errorf("%s: no relay", name)
				}
				f.heal()
			}
		})
		network := strings.Count(log.String(), "not directly reachable")
		overload := strings.Count(log.String(), "lack CPU")
		if network != c.wantNetwork || overload != c.wantOverload {
			t.Errorf("%s: %d warnings blame the network and %d an overload", name, network, overload)
		}
	}
}
