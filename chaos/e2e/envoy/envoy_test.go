//go:build ondemand

// These tests need Envoy: run make test-envoy.
package envoy

import (
	"context"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"syscall"
	"testing"
)

func plaintext(_ *site, c *Config) { delete(c.Pickers, "transport_socket") }

func buffered(_ *site, c *Config) {
	c.Filter["processing_mode"] = object{"request_body_mode": "BUFFERED", "response_body_mode": "STREAMED"}
	c.Filter["message_timeout"] = "60s" // in this mode it covers routing, which may take 30 s on a busy machine
	c.Listener["per_connection_buffer_limit_bytes"] = 32 << 20
}

// overrideHost selects among listed engines by metadata, as Istio does.
func overrideHost(c *Config, urls []string) {
	policy := func(name, kind string, config object) object {
		config["@type"] = "type.googleapis.com/envoy.extensions.load_balancing_policies." + name + ".v3." + kind
		return object{"policies": []object{{"typed_extension_config": object{"name": "envoy.load_balancing_policies." + name, "typed_config": config}}}}
	}
	key := func(name string) object { return object{"key": "envoy.lb", "path": []object{{"key": name}}} }
	delete(c.Engines, "lb_policy")
	delete(c.Engines, "original_dst_lb_config")
	c.Engines["type"], c.Engines["load_balancing_policy"] = "STATIC", policy("override_host", "OverrideHost", object{
		"override_host_sources": []object{{"metadata": key("x-gateway-destination-endpoint")}},
		"selected_host_key":     key("x-gateway-destination-endpoint-served"),
		"fallback_policy":       policy("round_robin", "RoundRobin", object{}),
	})
	var endpoints []object
	for _, url := range urls {
		endpoints = append(endpoints, object{"address": address(strings.TrimPrefix(url, "http://"))})
	}
	setEndpoints(c.Engines, endpoints)
}

func TestSetUps(t *testing.T) {
	for _, setup := range []struct {
		name  string
		flags []string
		edit  func(*site, *Config)
	}{
		{"TLS, as shipped", nil, nil},
		{"streamed", []string{"--plaintext"}, plaintext},
		{"buffered", nil, buffered},
		{"override_host", []string{"--fallbacks", "1"}, func(s *site, c *Config) { overrideHost(c, s.fleet.URLs) }},
	} {
		t.Run(setup.name, func(t *testing.T) {
			t.Parallel()
			s := startSite(t, 1, 1, setup.flags, setup.edit)
			s.checkAffinity(t)
			s.checkLargeBody(t)
			s.checkRoutes(t)
			s.checkStreams(t)
		})
	}
}

// engineURL returns the address behind X-Kvcluster-Worker.
func (s *site) engineURL(t *testing.T, r *reply) string {
	t.Helper()
	n, err := strconv.Atoi(strings.TrimPrefix(r.worker, "engine"))
	must(t, err)
	return s.fleet.URLs[n-1]
}

// checkAffinity caches a prompt on each engine behind the picker's back, so that only the index
// can lead a request there.
func (s *site) checkAffinity(t *testing.T) {
	t.Helper()
	const tokens = 256 * blockSize
	for _, url := range s.fleet.URLs {
		var r *reply
		eventually(t, "a request to follow its prefix", func() bool { // the stream may still be connecting
			prompt := words(tokens, 4)
			ask(t, url, prompt)
			r = ask(t, s.URL, prompt+"more")
			return r.predicted == tokens
		})
		if s.engineURL(t, r) != url || r.cached != tokens {
			t.Errorf("%s had %d cached tokens; %s holds %d", r.worker, r.cached, url, tokens)
		}
	}
}

// checkLargeBody sends 8 MiB. The engine hashes each word, so a full hit shows that all arrived intact.
func (s *site) checkLargeBody(t *testing.T) {
	const tokens = 8192
	prompt := words(tokens, 1023) + "end"
	r := ask(t, s.URL, prompt)
	if direct := ask(t, s.engineURL(t, r), prompt); r.basis != "cache" || direct.cached != tokens {
		t.Errorf("a large body was routed by %q and left %d of %d tokens in the cache", r.basis, direct.cached, tokens)
	}
}

func (s *site) checkRoutes(t *testing.T) {
	decoy := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { t.Error("a client chose its destination") }))
	defer decoy.Close()
	ask(t, s.URL, words(10, 4), "X-Gateway-Destination-Endpoint", decoy.Listener.Addr().String())
	if status, body := get(t, s.URL+"/v1/models"); status != http.StatusOK || !strings.Contains(body, `"chat"`) {
		t.Errorf("a request without a body: %d %s", status, body)
	}
	if status, _ := get(t, s.URL+"/metrics"); status != http.StatusNotFound {
		t.Errorf("the engine's /metrics through Envoy: %d", status)
	}
}

// checkStreams expects a first token while the engine generates, and a booking for as long as the client listens.
func (s *site) checkStreams(t *testing.T) {
	booked := func(n int) {
		t.Helper()
		eventually(t, strconv.Itoa(n)+" bookings", func() bool { return s.pickers[0].inFlight(t) == n })
	}
	ctx, disconnect := context.WithCancel(t.Context())
	defer disconnect()
	_, err := begin(ctx, s.URL, words(10, 4), slowTokens)
	must(t, err)
	kept, err := begin(t.Context(), s.URL, words(10, 4), slowTokens)
	must(t, err)
	booked(2)
	disconnect()
	booked(1)
	s.skip()
	must(t, kept.finish())
	booked(0)
}

func TestFallbackMovesTheBooking(t *testing.T) {
	t.Parallel()
	s := startSite(t, 1, 1, []string{"--fallbacks", "1"}, func(s *site, c *Config) { overrideHost(c, s.fleet.URLs[1:]) })
	for range 6 { // new prompts alternate between the engines, but Envoy knows only one
		if r := ask(t, s.URL, words(1000, 4)); r.worker != "engine2" {
			t.Errorf("the picker reports %q for a request that engine2 served", r.worker)
		}
	}
}

func TestNoRequestFailsWhenAnIndexNodeIsKilled(t *testing.T) {
	t.Parallel()
	s := startSite(t, 3, 4, nil, nil)
	s.checkAffinity(t)
	eventually(t, "full replication", func() bool {
		status, body := get(t, s.nodes[1].URL+"/status")
		return status == http.StatusOK && strings.Contains(body, `"cannot_lose":""`)
	})
	served, stop := s.traffic(t)
	defer stop()
	eventually(t, "traffic", func() bool { return served.Load() > 20 })
	s.nodes[0].Kill() // the one that the pickers query
	s.checkAffinity(t)
	eventually(t, "complete scores", func() bool { return ask(t, s.URL, words(100, 4)).basis == "cache" })
}

func TestDrainedPickerFailsNoRequestAndCutsNoStream(t *testing.T) {
	t.Parallel()
	s := startSite(t, 1, 4, nil, nil)
	drained := s.pickers[0]
	var streams []*reply
	eventually(t, "two streams through the picker", func() bool {
		r, err := begin(t.Context(), s.URL, words(10, 4), slowTokens)
		must(t, err)
		streams = append(streams, r)
		return drained.inFlight(t) >= 2
	})
	served, stop := s.traffic(t)
	defer stop()
	must(t, drained.Signal(syscall.SIGTERM))
	eventually(t, "Envoy's health check", func() bool { return s.healthyPickers(t) == 3 })
	eventually(t, "the picker to refuse connections", drained.refuses)
	if !drained.Running() {
		t.Error("the picker ended before its streams")
	}
	s.skip()
	for _, r := range streams {
		must(t, r.finish())
	}
	must(t, drained.Wait(timeout))
	before := served.Load()
	eventually(t, "traffic after the exit", func() bool { return served.Load() > before+40 })
}
