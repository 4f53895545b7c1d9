package client

import (
	"bytes"
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
)

// fakeNode is healthy by default.
type fakeNode struct {
	down, frozen, unready, foreign, lacksModel bool

	// A gateway or sidecar responds with 503 to the paths that begin with blocked, and may strip our headers.
	blocked  string
	stripped bool

	hint    string // its api.OwnersHeader
	phase   string
	delay   time.Duration
	catalog int // 0 = a gateway removes api.CatalogHeader
}

// fakeCluster is a transport to nodes by host name. The host "service" is not listed as a member.
type fakeCluster struct {
	mu     sync.Mutex
	nodes  map[string]fakeNode
	tokens map[string]string // the latest at each host
	log    bytes.Buffer
	client *Client
}

func (f *fakeCluster) set(host string, n fakeNode) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.nodes[host] = n
}

func (f *fakeCluster) RoundTrip(r *http.Request) (*http.Response, error) {
	host := r.URL.Hostname()
	f.mu.Lock()
	nodes := maps.Clone(f.nodes)
	if token := r.Header.Get("Authorization"); token != "" {
		f.tokens[host] = token
	}
	f.mu.Unlock()
	n := nodes[host]
	if n.down {
		return nil, syscall.ECONNREFUSED
	}
	if n.frozen {
		<-r.Context().Done()
		return nil, r.Context().Err()
	}
	time.Sleep(n.delay)
	w := httptest.NewRecorder()
	if n.blocked != "" && strings.HasPrefix(r.URL.Path, n.blocked) {
		http.Error(w, "upstream connect error", http.StatusServiceUnavailable)
		return w.Result(), nil
	}
	if !n.foreign && !n.stripped {
		w.Header().Set(api.ClusterHeader, "ours")
	}
	w.Header().Set(api.OwnersHeader, n.hint)
	if n.catalog > 0 {
		w.Header().Set(api.CatalogHeader, fmt.Sprint(n.catalog))
	}
	switch path := r.URL.Path; {
	case path == "/ready" && n.unready:
		w.WriteHeader(http.StatusServiceUnavailable)
	case path == "/query" && n.lacksModel:
		w.WriteHeader(http.StatusNotFound)
	case path == "/members":
		delete(nodes, "service")
		var members []api.Member
		for name, n := range nodes {
			members = append(members, api.Member{Name: name, HTTP: name + ":8090", Zone: "zone-" + name, Alive: true, Phase: cmp.Or(n.phase, "active")})
		}
		_ = json.NewEncoder(w).Encode(members)
	default:
		fmt.Fprintf(w, `{"instances":{%q:{}}}`, host)
	}
	return w.Result(), nil
}

// responders sends 60 queries a second, none of which may fail, and counts the responses by host.
func responders(t *testing.T, c *Client, queries int) map[string]int {
	t.Helper()
	counts := map[string]int{}
	for range queries {
		scores, err := c.Query(t.Context(), Query{Model: "m"})
		if err != nil {
			t.Fatal(err)
		}
		for host := range scores.Instances {
			counts[host]++
		}
		time.Sleep(time.Second / 60)
	}
	return counts
}

// wantEven requires that the hosts share the queries after five seconds.
func (f *fakeCluster) wantEven(t *testing.T, hosts ...string) {
	t.Helper()
	responders(t, f.client, 300)
	counts := responders(t, f.client, 60)
	for _, host := range hosts {
		if counts[host] < 60/len(hosts)-1 {
			t.Fatalf("responses: %v, want equal shares of %v", counts, hosts)
		}
	}
}

func withCluster(t *testing.T, test func(*testing.T, *fakeCluster)) {
	synctest.Test(t, func(t *testing.T) {
		f := &fakeCluster{nodes: map[string]fakeNode{"a": {}, "b": {}, "c": {}}, tokens: map[string]string{}}
		f.client, _ = NewWithOptions("service", Options{
			Spread:      true,
			Transport:   f,
			Token:       func() string { return "given" },
			MemberToken: func() string { return "member" },
			Logger:      slog.New(slog.NewTextHandler(&f.log, nil)),
		})
		defer time.Sleep(time.Minute) // background work must end by itself
		f.wantEven(t, "a", "b", "c")
		test(t, f)
	})
}

func TestSpreadFindsNewNodesEvenWithoutTheGivenOne(t *testing.T) {
	withCluster(t, func(t *testing.T, f *fakeCluster) {
		f.set("d", fakeNode{})
		f.wantEven(t, "a", "b", "c", "d")
		var body []byte
		if err := f.client.Post(t.Context(), "/snapshot", nil, &body); err != nil || !bytes.Contains(body, []byte("service")) {
			t.Errorf("a command got %s, %v", body, err)
		}
		f.set("service", fakeNode{down: true})
		f.set("e", fakeNode{})
		f.wantEven(t, "a", "b", "c", "d", "e")
	})
}

func TestSpreadAvoidsABadNodeUntilItRecovers(t *testing.T) {
	for name, bad := range map[string]fakeNode{
		"down":        {down: true},
		"frozen":      {frozen: true},
		"unready":     {unready: true},
		"foreign":     {foreign: true},
		"slow":        {delay: 30 * time.Millisecond},
		"quarantined": {phase: "quarantined"},
		"leaving":     {phase: "leaving"},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, f *fakeCluster) {
				for range 2 {
					f.set("b", bad)
					if counts := responders(t, f.client, 6); bad.foreign && counts["b"] > 0 {
						t.Error("a foreign server's scores were used")
					}
					f.wantEven(t, "a", "c")
					f.set("b", fakeNode{})
					f.wantEven(t, "a", "b", "c")
				}
			})
		})
	}
}

func TestSpreadFallsBackAndWarnsOncePerNode(t *testing.T) {
	withCluster(t, func(t *testing.T, f *fakeCluster) {
		for _, host := range []string{"a", "b", "c"} {
			f.set(host, fakeNode{down: true})
		}
		f.set("d", fakeNode{foreign: true})
		f.set("user@e", fakeNode{})
		if counts := responders(t, f.client, 2400); counts["service"] != 2400 {
			t.Errorf("responses: %v", counts)
		}
		synctest.Wait()
		if strings.Count(f.log.String(), "\n") != 4 {
			t.Errorf("log:\n%s", &f.log)
		}
		if want := map[string]string{"service": "Bearer given", "a": "Bearer member", "b": "Bearer member", "c": "Bearer member"}; !maps.Equal(f.tokens, want) {
			t.Errorf("tokens: %v", f.tokens)
		}
	})
}

func TestSpreadStaysInItsZoneUnlessThatFails(t *testing.T) {
	withCluster(t, func(t *testing.T, f *fakeCluster) {
		near := fakeNode{delay: 200 * time.Microsecond}
		far := fakeNode{delay: near.delay + 2*time.Millisecond}
		f.set("b", far)
		f.set("c", far)
		for range 2 {
			f.set("a", near)
			responders(t, f.client, 1200)
			if counts := responders(t, f.client, 600); counts["a"] < 540 {
				t.Fatalf("responses: %v", counts)
			}
			f.set("a", fakeNode{down: true})
			f.wantEven(t, "b", "c")
		}
	})
}

func TestSpreadSaysWhatStopsIt(t *testing.T) {
	for name, c := range map[string]struct {
		service, members fakeNode
		warnings         int
		cause            string
	}{
		"a sidecar refuses pod addresses":  {members: fakeNode{blocked: "/"}, warnings: 2, cause: "HTTP 503"},
		"a sidecar refuses only queries":   {members: fakeNode{blocked: "/query"}, warnings: 2, cause: "HTTP 503"},
		"a gateway refuses the members":    {service: fakeNode{blocked: "/members"}, warnings: 1, cause: "HTTP 503"},
		"a gateway strips headers":         {service: fakeNode{stripped: true}, warnings: 1, cause: api.ClusterHeader},
		"the nodes themselves are unready": {members: fakeNode{unready: true}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := &fakeCluster{nodes: map[string]fakeNode{"service": c.service, "a": c.members, "b": c.members}}
				f.client, _ = NewWithOptions("service", Options{Spread: true, Transport: f, Logger: slog.New(slog.NewTextHandler(&f.log, nil))})
				for range 300 {
					responders(t, f.client, 1)
					time.Sleep(time.Second)
				}
				if text := f.log.String(); strings.Count(text, "\n") != c.warnings || !strings.Contains(text, c.cause) {
					t.Errorf("log:\n%s", text)
				}
			})
		})
	}
}

func TestSpreadVerifiesAddressesAgainAfterAPause(t *testing.T) {
	withCluster(t, func(t *testing.T, f *fakeCluster) {
		time.Sleep(time.Hour)
		if counts := responders(t, f.client, 1); counts["service"] != 1 {
			t.Errorf("responses: %v", counts)
		}
		f.wantEven(t, "a", "b", "c")
	})
}

func TestSpreadQueriesSeeOwnRegistrations(t *testing.T) {
	for index, want := range map[int][]string{7: {"a", "service"}, 0: {"service"}} {
		withCluster(t, func(t *testing.T, f *fakeCluster) {
			f.set("service", fakeNode{catalog: index})
			f.set("a", fakeNode{catalog: 7})
			f.set("b", fakeNode{catalog: 6})
			for _, path := range []string{"/register", "/unregister"} {
				if err := f.client.Post(t.Context(), path, nil, nil); err != nil {
					t.Fatal(err)
				}
				if got := slices.Sorted(maps.Keys(responders(t, f.client, 60))); !slices.Equal(got, want) {
					t.Errorf("after %s at index %d, %v responded, want %v", path, index, got, want)
				}
				f.wantEven(t, "a", "b", "c")
			}
		})
	}
}

// A router registers and lists workers with other clients than the one that queries.
func TestSpreadAsksTheGivenNodeForAnUnknownModel(t *testing.T) {
	withCluster(t, func(t *testing.T, f *fakeCluster) {
		for _, host := range []string{"a", "b", "c"} {
			f.set(host, fakeNode{lacksModel: true})
		}
		f.wantEven(t, "service")
		f.set("service", fakeNode{down: true})
		if _, err := f.client.Query(t.Context(), Query{Model: "m"}); !errors.Is(err, ErrNotFound) {
			t.Errorf("got %v, want ErrNotFound", err)
		}
	})
}

// The certificate of httptest names example.com and 127.0.0.1, as the chart's names its Service and no pod address.
func TestSpreadAcceptsACertificateForAGivenName(t *testing.T) {
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set(api.ClusterHeader, "ours")
	}))
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	server.StartTLS()
	defer server.Close()
	_, port, _ := net.SplitHostPort(server.Listener.Addr().String())
	trusted := x509.NewCertPool()
	trusted.AddCert(server.Certificate())
	for _, c := range []struct {
		given, advertised string
		roots             *x509.CertPool
		accepted          bool
	}{
		{"other.test,example.com", "localhost", trusted, true},
		{"other.test", "127.0.0.1", trusted, true},
		{"other.test", "localhost", trusted, false},
		{"example.com", "localhost", x509.NewCertPool(), false},
	} {
		// Only the member is dialed.
		client, _ := NewWithOptions(c.given, Options{Spread: true, TLS: &tls.Config{}, RootCAs: func() *x509.CertPool { return c.roots }})
		client.spreader.proxy = nil
		m := member{cluster: []string{"ours"}, routes: client.spreader.routesTo(c.advertised + ":" + port)}
		if route, err := m.findReady(t.Context(), m.routes); (route != nil) != c.accepted {
			t.Errorf("given %s, advertised %s: accepted = %v, error %v", c.given, c.advertised, route != nil, err)
		}
		m.closeIdle()
	}
}
