package stream

import (
	"context"
	"errors"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/shard/catalog"
)

func (w *world) pusherAt(topic, address string) *mockEngine {
	e := w.pusher(topic)
	e.from = netip.MustParseAddrPort(address)
	e.connect()
	return e
}

// fakeDNS maps names to addresses. A name that it lacks fails.
type fakeDNS struct{ sync.Map }

func (d *fakeDNS) install(_ *Config, deps *Deps) {
	deps.Resolve = func(_ context.Context, host string) ([]netip.Addr, error) {
		if address, ok := d.Load(host); ok {
			return []netip.Addr{netip.MustParseAddr(address.(string))}, nil
		}
		return nil, errors.New("no such host")
	}
}

// intrude does everything with which another host could change the scores of a worker with this topic.
func (w *world) intrude(topic string) {
	visitor := w.pusherAt(topic, "10.0.0.66:1")
	visitor.publish(batch(store("", "x")))
	visitor.publish([]byte("not a batch"))
	visitor.restart(0)
	visitor.topic += "2"
	visitor.publish(batch(store("", "x")))
	visitor.disconnect()
	w.settle()
}

func TestPushedEventsComeOnlyFromTheServingHost(t *testing.T) {
	var dns fakeDNS
	dns.Store("engine", "10.0.0.7")
	run(t, []option{dns.install}, func(w *world) {
		w.registerAs(catalog.Registration{Worker: "w1", Endpoint: pushed, Topic: "t", ServingURL: "http://engine:8000"})
		w.intrude("t")
		w.want("x", 0)
		if s := w.source("w1"); s.Counters.Connects != 0 || !strings.Contains(s.LastError, "10.0.0.66") {
			t.Errorf("%d connections count, and the error is %q", s.Counters.Connects, s.LastError)
		}
		engine := w.pusherAt("t", "10.0.0.7:1")
		grow(engine, 0, 2)
		dns.Delete("engine") // the known address outlasts a failed lookup
		w.intrude("t")
		grow(engine, 2, 1)
		w.want("abc", 3, "x", 0)
		equal(t, "incarnations", w.renewals, 0)

		engine.disconnect()
		dns.Store("engine", "10.0.0.8")
		w.settle()
		w.pusherAt("t", "10.0.0.8:1").publish(batch(store("", "y")))
		w.settle()
		engine.connect()
		engine.publish(batch(store("", "z")))
		w.want("abc", 0, "y", 1, "z", 0)
	})
}

func TestAPusherThatConnectsBeforeItHasANameLosesNoBatch(t *testing.T) {
	var dns fakeDNS
	run(t, []option{dns.install}, func(w *world) {
		w.registerAs(catalog.Registration{Worker: "w1", Endpoint: pushed, Topic: "t", ServingURL: "http://engine:8000"})
		engine := w.pusherAt("t", "10.0.0.7:1")
		time.Sleep(time.Minute)
		dns.Store("engine", "10.0.0.7")
		time.Sleep(2 * lookupRetry)
		grow(engine, 0, 2)
		w.want("ab", 2)
	})
}

func TestRanksMayPushFromTheHostsOfTheirReplayEndpoints(t *testing.T) {
	ranks := []catalog.Rank{
		{Registration: catalog.Registration{ServingURL: "http://a:8000", ReplayEndpoint: "tcp://a:5558"}},
		{Registration: catalog.Registration{ReplayEndpoint: "tcp://[fd00::8]:5558"}},
		{Registration: catalog.Registration{ReplayEndpoint: "ipc://replay"}},
	}
	equal(t, "hosts", strings.Join(hostNames(ranks), " "), "a fd00::8")
	equal(t, "hosts without a serving URL", len(hostNames(ranks[1:])), 0)
}

func TestAPushedRankKeepsItsHostWhileThatIsConnected(t *testing.T) {
	for _, topic := range []string{"t", ""} {
		run(t, nil, func(w *world) {
			w.expect("w1", topic, 0)
			w.expect("w2", "neighbor", 0)
			engine := w.pusherAt("t", "10.0.0.7:1")
			w.pusherAt("neighbor", "10.0.0.7:2") // it stays, and does not hold the rank
			grow(engine, 0, 2)
			w.intrude("t")
			grow(engine, 2, 1)
			w.want("abc", 3, "x", 0)
			equal(t, "incarnations", w.renewals, 0)

			successor := w.pusherAt("t", "10.0.0.8:1")
			engine.disconnect()
			successor.publish(batch(store("", "y")))
			w.settle()
			w.want("abc", 0, "y", 1)
		})
	}
}
