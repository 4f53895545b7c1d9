package pool

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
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
	f.Add("127.0.0.1:14100\n\n")
	f.Fuzz(func(t *testing.T, body string) {
		m := responding(func(*http.Request) io.Reader { return strings.NewReader(body) })
		if state, err := m.State(t.Context()); err == nil && state.LostSegment(state) {
			t.Error("a state has lost its own segment")
		}
		var got []byte
		if err := m.List(t.Context(), func(lines []byte) { got = append(got, lines...) }); err == nil && string(got) != body {
			t.Errorf("listed %q", got)
		}
	})
}
