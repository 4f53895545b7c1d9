package bench_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/driver"
	"github.com/kvcluster/kvcluster/chaos/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/router/client"
)

// tokenOnly is a front of a node that admits one token, and serves it over TLS.
func tokenOnly(t *testing.T, node string) *httptest.Server {
	target := bench.Must(url.Parse(node))
	proxy := &httputil.ReverseProxy{Rewrite: func(r *httputil.ProxyRequest) { r.SetURL(target) }}
	proxy.ErrorLog = log.New(io.Discard, "", 0)
	front := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Authorization") != "Bearer secret" {
			w.WriteHeader(http.StatusUnauthorized)
			return
		}
		proxy.ServeHTTP(w, r)
	}))
	t.Cleanup(front.Close)
	return front
}

// Two fleets play at once through given addresses. Both get exact scores, and an interrupt leaves no worker behind.
func TestGivenClusterIsLeftAsItWas(t *testing.T) {
	testtier.Long.Require(t)
	t.Parallel()
	bin := buildCommand(t)
	err := bench.Run(t.Context(), func(s *bench.Scenario) {
		local := driver.Start(s, driver.Config{Command: []string{bin}}, 2)
		front := tokenOnly(t, local.Pick(1).URL)
		options := client.Options{Token: func() string { return "secret" }, TLS: front.Client().Transport.(*http.Transport).TLSClientConfig}
		s.Each(2, 2, func(i int) {
			ctx, interrupt := context.WithCancel(s)
			defer interrupt()
			err := bench.Run(ctx, func(s *bench.Scenario) {
				playChecked(t, driver.Connect(s, front.URL, options), fmt.Sprint("load", i))
				interrupt()
				s.Sleep(time.Minute)
			})
			if !errors.Is(err, context.Canceled) {
				t.Errorf("fleet %d ended with %v", i, err)
			}
		})
		if workers := bench.Must(local.Pick(1).HTTP.Workers(s)); len(workers) > 0 {
			t.Errorf("%d workers are left", len(workers))
		}
	})
	if err != nil {
		t.Fatal(err)
	}
}

func playChecked(t *testing.T, c *driver.Cluster, name string) {
	f := c.OpenFleet(pacedfleet.Config{
		Workers: 12, PromptBlocks: 32, Capacity: 512, Libzmq: true, Replay: true,
		Model: name, RoutingGroup: name, IDPrefix: name + "-", Host: "127.0.0.1", Advertise: "localhost",
	})
	if r := f.Registration(0); !strings.HasPrefix(r.Endpoint, "tcp://localhost:") || !strings.HasPrefix(r.Replay, "tcp://localhost:") {
		t.Errorf("the registration is %+v", r)
	}
	f.Load()
	f.Verify(false)
	traffic := f.Play(io.Discard)
	traffic.SetLoad(driver.Load{Mbit: traffic.Shape.MbitOf(10), Probes: 20, Demand: 20, Client: traffic.RoutersClient(), Bound: 2 * time.Second})
	traffic.RunToRest(60, func(phase driver.Timeline) bool { return phase.Scores().Exact >= 40 && phase.Demand().Complete >= 40 })
	streams := bench.Must(traffic.Streams())
	if all := traffic.Timeline; all.Scores().WrongUnmarked > 0 || len(all.Last().Nodes) != 2 || slices.Contains(streams.Nodes, -1) {
		t.Errorf("streams %v, timeline %v", streams, all)
	}
}

// A benchmark's logs are temporary, so its error must name a node that has crashed, whichever step notices it.
func TestACrashedNodeFailsItsScenario(t *testing.T) {
	testtier.Long.Require(t)
	t.Parallel()
	bin := buildCommand(t)
	for name, step := range map[string]func(*driver.Cluster){
		"no step":   func(*driver.Cluster) {},
		"a request": func(c *driver.Cluster) { c.Pick(0).Status() },
		"a check":   (*driver.Cluster).CheckRunning,
	} {
		err := bench.Run(t.Context(), func(s *bench.Scenario) {
			c := driver.Start(s, driver.Config{Command: []string{bin}}, 1)
			c.Pick(0).Kill()
			step(c)
		})
		if !errors.Is(err, bench.ErrCluster) || strings.Count(err.Error(), "n1 ended") != 1 {
			t.Errorf("after %s: %v", name, err)
		}
	}
}
