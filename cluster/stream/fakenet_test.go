package stream

import (
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/shard/catalog"
	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/transporttest"
)

// fakeEngine is an engine on the in-memory fake transport, which simulates queues, reconnections and delays.
type fakeEngine struct {
	w    *world
	p    transport.Publisher
	next uint64
}

const (
	fakeEndpoint = "tcp://e1:5557"
	fakeReplay   = "tcp://e1:5558"
)

func (w *world) fakeEngine(net *transporttest.Network) *fakeEngine {
	p, err := net.NewPublisher(transport.PublisherConfig{Endpoint: fakeEndpoint, ReplayEndpoint: fakeReplay})
	if err != nil {
		w.t.Fatal(err)
	}
	return &fakeEngine{w: w, p: p}
}

func (e *fakeEngine) grow(from, n int) {
	all := letters(26)
	for i := from; i < from+n; i++ {
		e.publish(batch(store(all[:i], all[i:i+1])))
	}
}

func (e *fakeEngine) publish(payload []byte) {
	if err := e.p.Publish("kv-events", e.next, payload); err != nil {
		e.w.t.Fatal(err)
	}
	e.next++
}

func runOnFakeNetwork(t *testing.T, cfg transporttest.NetworkConfig, test func(w *world, net *transporttest.Network)) {
	var net *transporttest.Network
	run(t, []option{func(_ *Config, d *Deps) {
		net = transporttest.NewNetwork(cfg)
		d.Network = net
	}}, func(w *world) { test(w, net) })
}

func (w *world) registerFakeEngine() {
	w.registerAs(catalog.Registration{Worker: "w1", Endpoint: fakeEndpoint, ReplayEndpoint: fakeReplay})
	w.settle()
}

func TestFakeNetworkFaults(t *testing.T) {
	for _, c := range []struct {
		name  string
		fault func(net *transporttest.Network)
	}{
		{"none", func(*transporttest.Network) {}},
		{"lost batches", func(net *transporttest.Network) {
			n := 0
			net.SetDrop(fakeEndpoint, transporttest.ToIndexer, func([][]byte) bool { n++; return n%3 == 0 })
		}},
		{"a connection lost", func(net *transporttest.Network) { net.Disconnect(fakeEndpoint) }},
		{"frozen for 10 s", func(net *transporttest.Network) {
			net.Freeze(fakeEndpoint)
			time.AfterFunc(10*time.Second, func() { net.Heal(fakeEndpoint) })
		}},
		{"frozen for a minute", func(net *transporttest.Network) {
			net.Freeze(fakeEndpoint)
			time.AfterFunc(time.Minute, func() { net.Heal(fakeEndpoint) })
		}},
		{"other shape, no marker for 5 s", func(net *transporttest.Network) {
			net.SetReplayFault(fakeReplay, transporttest.ReplayFault{OtherShape: true, NoEnd: true})
			time.AfterFunc(5*time.Second, func() { net.SetReplayFault(fakeReplay, transporttest.ReplayFault{OtherShape: true}) })
			net.Disconnect(fakeEndpoint)
		}},
		{"replies dropped", func(net *transporttest.Network) {
			net.SetReplayFault(fakeReplay, transporttest.ReplayFault{HighWater: 3})
			net.Disconnect(fakeEndpoint)
		}},
		{"replay cut for 5 s", func(net *transporttest.Network) {
			net.Cut(fakeReplay)
			net.Disconnect(fakeEndpoint)
			time.AfterFunc(5*time.Second, func() { net.Heal(fakeReplay) })
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			runOnFakeNetwork(t, transporttest.NetworkConfig{SubscribeDelay: 30 * time.Millisecond}, func(w *world, net *transporttest.Network) {
				e := w.fakeEngine(net)
				e.grow(0, 5)
				w.registerFakeEngine()
				e.grow(5, 3)
				w.settle()
				w.want(letters(8), 8)
				c.fault(net)
				e.grow(8, 6)
				e.publish(batch(remove(letters(2)), store("", "xy")))
				net.SetDrop(fakeEndpoint, transporttest.ToIndexer, nil)
				w.wait(2 * time.Minute)
				e.publish(batch(store("xy", "z")))
				w.settle()
				w.want(letters(14), 1, "xyz", 3)
				e.publish(batch(store("a", "b")))
				w.settle()
				w.want(letters(14), 14)
				equal(t, "new incarnations", w.renewalRequests, 0)
				s := w.source("w1")
				equal(t, "state", s.Ranks[0].State, Active)
				equal(t, "batches", s.Ranks[0].Counters.Batches, e.next)
			})
		})
	}
}

// The subscription takes effect late and misses the first batches. The initial replay ran before they existed.
func TestFakeNetworkSlowSubscription(t *testing.T) {
	runOnFakeNetwork(t, transporttest.NetworkConfig{SubscribeDelay: 200 * time.Millisecond}, func(w *world, net *transporttest.Network) {
		e := w.fakeEngine(net)
		w.registerAs(catalog.Registration{Worker: "w1", Endpoint: fakeEndpoint, ReplayEndpoint: fakeReplay})
		w.wait(110 * time.Millisecond)
		e.grow(0, 3)
		w.wait(time.Second)
		e.grow(3, 1)
		w.settle()
		w.want(letters(4), 4)
	})
}

func TestFakeNetworkRestart(t *testing.T) {
	runOnFakeNetwork(t, transporttest.NetworkConfig{}, func(w *world, net *transporttest.Network) {
		e := w.fakeEngine(net)
		w.registerFakeEngine()
		e.grow(0, 9)
		w.settle()
		w.want(letters(9), 9)
		if err := e.p.Close(); err != nil {
			t.Fatal(err)
		}
		w.wait(10 * time.Second)
		e = w.fakeEngine(net)
		e.publish(batch(store("", "xy")))
		w.wait(5 * time.Second)
		w.want(letters(9), 0, "xy", 2)
		equal(t, "incarnations", w.renewals, 1)
		equal(t, "purged", len(w.purged), 1)
		equal(t, "state", w.source("w1").Ranks[0].State, Active)
	})
}

// Engines push over the in-memory fake transport.
func TestFakeNetworkPush(t *testing.T) {
	runOnFakeNetwork(t, transporttest.NetworkConfig{}, func(w *world, net *transporttest.Network) {
		w.registerAs(catalog.Registration{Worker: "w1", Endpoint: "tcp://*:5557", Topic: "kv@1@m"})
		w.registerAs(catalog.Registration{Worker: "w2", Endpoint: "tcp://*:5557", Topic: "kv@2@m"})
		for i, topic := range []string{"kv@1@m", "kv@2@m"} {
			p, err := net.NewPublisher(transport.PublisherConfig{Endpoint: "tcp://*:5557", Connect: true})
			if err != nil {
				t.Fatal(err)
			}
			w.settle()
			for s := range uint64(3) {
				if err := p.Publish(topic, s, batch(store(letters(int(s)), letters(3)[s:s+1]))); err != nil {
					t.Fatal(err)
				}
			}
			w.settle()
			equal(t, topic, w.score("abc", []string{"w1", "w2"}[i]), 3)
		}
	})
}

func TestLostConnectionBeforeTheFirstBatchStatesNoAge(t *testing.T) {
	runOnFakeNetwork(t, transporttest.NetworkConfig{}, func(w *world, net *transporttest.Network) {
		e := w.fakeEngine(net)
		w.registerFakeEngine()
		e.p.Close()
		w.settle()
		if text := strings.Join(w.rank("w1", 0).Warnings, "\n"); !strings.Contains(text, "connection lost, no batch has arrived") {
			t.Errorf("warnings: %q", text)
		}
	})
}
