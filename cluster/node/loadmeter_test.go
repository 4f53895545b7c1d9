package node

import (
	"context"
	"maps"
	"testing"
	"testing/fstest"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
)

func TestMeterAveragesTheLastWindow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var m loadMeter
		began := time.Now()
		go m.Run(t.Context(), func() loadCounters {
			if time.Since(began) > 5*loadWindow { // a lane stalls
				<-t.Context().Done()
			}
			d := min(time.Since(began), 3*loadWindow)
			n := uint64(d.Seconds())
			return loadCounters{EventBytes: 700 * n, Loops: []time.Duration{d / 10, d / 2}, Lanes: []time.Duration{d / 4}, CPU: d / 10, Cores: 0.5,
				Cards:       map[string]networkCard{"a": {8000, 100 * n, 900 * n}, "b": {80_000, 1000 * n, 0}},
				ResyncWaits: map[string]time.Duration{"cpu": time.Hour + d/10, "network": d / 2}}
		})
		time.Sleep(time.Second)
		for _, want := range []api.NodeLoad{{EventBytes: 700, Loop: 0.5, Lane: 0.25, CPU: 0.2, Cores: 0.5, Card: 0.9, CardSpeed: 8000, ResyncWaitCause: "network", ResyncWait: 0.5}, {Cores: 0.5, CardSpeed: 80_000}} {
			time.Sleep(2 * loadWindow)
			if got, ok := m.Load(); got != want || !ok {
				t.Errorf("got %+v, %v; want %+v", got, ok, want)
			}
		}
		time.Sleep(2 * loadWindow)
		if _, ok := m.Load(); ok {
			t.Error("an outdated load is reported")
		}
	})
}

func TestOnlyDevicesWithASpeedAreCards(t *testing.T) {
	net := fstest.MapFS{}
	for name, text := range map[string]string{
		"eth0/device": "", "eth0/speed": "25000\n", "eth0/statistics/rx_bytes": "7\n", "eth0/statistics/tx_bytes": "9\n",
		"virtio/device": "", "virtio/speed": "-1\n", "veth/speed": "10000\n",
	} {
		net[name] = &fstest.MapFile{Data: []byte(text)}
	}
	if got := findCards(net)(); !maps.Equal(got, map[string]networkCard{"eth0": {25e9, 7, 9}}) {
		t.Errorf("got %v", got)
	}
}

func TestASlowPeerIsShownOnTheNextRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := peerLoads{Fetch: func(_ context.Context, name string) (api.NodeLoad, error) {
			if name == "slow" {
				time.Sleep(time.Second)
			}
			return api.NodeLoad{}, nil
		}}
		for want := 1; want <= 2; want++ {
			began := time.Now()
			if got := p.Loads([]string{"slow", "fast"}); len(got) != want || time.Since(began) > peerLoadWait {
				t.Errorf("request %d: %v after %v", want, got, time.Since(began))
			}
			time.Sleep(time.Second)
		}
	})
}
