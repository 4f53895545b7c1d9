package pool

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"reflect"
	"strings"
	"sync/atomic"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"
)

type roundTrip func(*http.Request) (*http.Response, error)

func (f roundTrip) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

func responding(body func(*http.Request) io.Reader) Master {
	return Master{URL: "http://master", Transport: roundTrip(func(r *http.Request) (*http.Response, error) {
		return &http.Response{StatusCode: http.StatusOK, Body: io.NopCloser(body(r))}, nil
	})}
}

func TestListArrivesInPiecesOfWholeLines(t *testing.T) {
	list := strings.Repeat("a key of some length\n", 50_000)
	var got strings.Builder
	m := responding(func(*http.Request) io.Reader { return iotest.HalfReader(strings.NewReader(list)) })
	err := m.List(t.Context(), func(lines []byte) {
		if len(lines) > pieceBytes || len(lines) > 0 && lines[len(lines)-1] != '\n' {
			t.Errorf("a piece of %d bytes", len(lines))
		}
		got.Write(lines)
	})
	if err != nil || got.String() != list {
		t.Errorf("%d of %d bytes: %v", got.Len(), len(list), err)
	}
}

// The responses are excerpts of Mooncake 0.3.14's, with two tenants and two suspected clients.
func TestStateOfARealMaster(t *testing.T) {
	responses := map[string]string{
		"/kv_events/status": `{"enabled":true,"published_batches":4,"published_events":4,"dropped_events":0,"skipped_keyless_events":0}`,
		"/get_segments_detail": `{"total_segments":1,"segments":[{"segment_name":"127.0.0.1:17011",` +
			`"segment_id":"9098118731521886395-16367096148656434307","status":"OK","allocator_usage_percent":0E0}]}`,
		"/metrics": `master_client_liveness_suspected_clients 2
master_client_liveness_suspected_transitions_total 2
master_client_liveness_recoveries_total 0
master_active_clients 1
master_evicted_key_count 7
master_evicted_key_count_mem 9
mooncake_tenant_evict_bytes_total{tenant_id="chat"} 589824
mooncake_tenant_quota_effective_bytes{tenant_id="chat"} 16777216
mooncake_tenant_quota_charged_bytes{tenant_id="chat"} 0
mooncake_tenant_quota_charged_bytes{tenant_id="default"} 200
`,
	}
	got, err := responding(func(r *http.Request) io.Reader { return strings.NewReader(responses[r.URL.Path]) }).State(t.Context())
	want := State{
		Published:  4,
		Evicted:    7 + 589824,
		Segments:   map[string]bool{"9098118731521886395-16367096148656434307": true},
		Suspicions: 2,
		Silent:     2,
		Clients:    1,
		Tenants:    map[string]uint64{"chat": 0, "default": 200},
	}
	if err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("%+v: %v", got, err)
	}
}

func TestOtherServersAreRefused(t *testing.T) {
	var redirected atomic.Bool
	target := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { redirected.Store(true) }))
	defer target.Close()
	for name, handler := range map[string]http.HandlerFunc{
		"redirect": func(w http.ResponseWriter, r *http.Request) { http.Redirect(w, r, target.URL, http.StatusFound) },
		"error":    func(w http.ResponseWriter, _ *http.Request) { http.Error(w, "secret", http.StatusForbidden) },
		"page":     func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "secret") },
		"endless line": func(w http.ResponseWriter, _ *http.Request) {
			_, _ = io.WriteString(w, strings.Repeat("secret", 1<<18))
		},
		"truncated": func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Length", "100")
			_, _ = io.WriteString(w, "secret\n")
		},
		"not HTTP": func(w http.ResponseWriter, _ *http.Request) {
			if conn, _, err := http.NewResponseController(w).Hijack(); err == nil {
				_, _ = io.WriteString(conn, "secret\r\n\r\n")
				_ = conn.Close()
			}
		},
	} {
		server := httptest.NewServer(handler)
		m := Master{URL: server.URL, Transport: NewTransport()}
		_, stateErr := m.State(t.Context())
		for _, err := range []error{stateErr, m.List(t.Context(), func([]byte) {})} {
			if err == nil || strings.Contains(err.Error(), "secret") || redirected.Load() {
				t.Errorf("%s: %v, redirected %v", name, err, redirected.Load())
			}
		}
		server.Close()
	}
}

// dripping returns one line per interval until its request ends.
type dripping struct {
	ctx   context.Context
	every time.Duration
}

func (d dripping) Read(p []byte) (int, error) {
	select {
	case <-d.ctx.Done():
		return 0, d.ctx.Err()
	case <-time.After(d.every):
		return copy(p, "1\n"), nil
	}
}

func TestWaitsAreBounded(t *testing.T) {
	for every, want := range map[time.Duration]time.Duration{time.Hour: stallTimeout, 7 * time.Second: listTimeout} {
		synctest.Test(t, func(t *testing.T) {
			m := responding(func(r *http.Request) io.Reader { return dripping{r.Context(), every} })
			began := time.Now()
			if err := m.List(t.Context(), func([]byte) {}); err == nil || time.Since(began) != want {
				t.Errorf("after %v: %v", time.Since(began), err)
			}
			began = time.Now()
			if _, err := m.State(t.Context()); err == nil || time.Since(began) != stateTimeout {
				t.Errorf("state after %v: %v", time.Since(began), err)
			}
		})
	}
}

func FuzzMaster(f *testing.F) {
	f.Add(`{"enabled":true,"published_batches":9,"published_events":30,"dropped_events":0}` + "\n")
	f.Add("master_evicted_key_count 3.12e2\n")
	f.Add(`mooncake_tenant_quota_charged_bytes{tenant_id="a b"} 200`)
	f.Add(`{"enabled":true,"segments":[{"segment_id":"1-2"}]}`)
	f.Fuzz(func(t *testing.T, body string) {
		m := responding(func(*http.Request) io.Reader { return strings.NewReader(body) })
		if state, err := m.State(t.Context()); err == nil && state.ClientsChanged(state) {
			t.Error("a state has lost its own segment")
		}
		new(State).readMetrics(body)
		var got []byte
		if err := m.List(t.Context(), func(lines []byte) { got = append(got, lines...) }); err == nil && string(got) != body {
			t.Errorf("listed %q", got)
		}
	})
}
