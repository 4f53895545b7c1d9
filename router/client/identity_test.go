package client

import (
	"context"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
)

type lockedLog struct {
	mu   sync.Mutex
	text strings.Builder
}

func (l *lockedLog) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(b)
}

func (l *lockedLog) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

func TestClientKeepsToOneCluster(t *testing.T) {
	// Each letter is the cluster of one address, and each word a later state of the addresses.
	for states, want := range map[string]string{"BAA": "A", "AAB BAB": "AB", "AAA BAA": "AA", "AAA BBB": "AB", "A B": "AB", "AB": "A"} {
		var state atomic.Value
		var addresses []string
		for i := range strings.Fields(states)[0] {
			addresses = append(addresses, node(t, func(w http.ResponseWriter, r *http.Request) {
				id := state.Load().(string)[i : i+1]
				w.Header().Set(api.ClusterHeader, id)
				if wanted := r.Header.Get(api.ClusterHeader); wanted != "" && wanted != id {
					w.WriteHeader(http.StatusMisdirectedRequest)
				}
				_, _ = w.Write([]byte(id))
			}))
		}
		var log lockedLog
		c, err := NewWithOptions(strings.Join(addresses, ","), Options{Logger: slog.New(slog.NewTextHandler(&log, nil))})
		if err != nil {
			t.Fatal(err)
		}
		got := ""
		for now := range strings.FieldsSeq(states) {
			state.Store(now)
			for range c.bases { // all votes are in, however slow the machine is
				c.survey()
			}
			var by []byte
			if err := c.Post(t.Context(), "/register", 1, &by); err != nil {
				t.Fatalf("%s: %v", states, err)
			}
			got += string(by)
		}
		if got != want || !strings.Contains(log.String(), "another cluster") {
			t.Errorf("%s: served by %s, want %s and a warning: %s", states, got, want, &log)
		}
	}
}

func TestClientFollowsARecoveredCluster(t *testing.T) {
	const old = "ABCDEFGHIJKL"
	recovered := api.RecoveredClusterID(old)
	for name, c := range map[string]struct {
		ids  [3]string // "" = the node is lost
		want string
	}{
		"the others are lost":            {[3]string{"", recovered, ""}, recovered},
		"the others still run":           {[3]string{old, recovered, old}, old},
		"a foreign node has the address": {[3]string{"", "FOREIGN", ""}, ""},
	} {
		var changed atomic.Bool
		var addresses []string
		for _, later := range c.ids {
			addresses = append(addresses, node(t, func(w http.ResponseWriter, r *http.Request) {
				id := old
				if changed.Load() {
					id = later
				}
				if id == "" {
					panic(http.ErrAbortHandler)
				}
				w.Header().Set(api.ClusterHeader, id)
				if wanted := r.Header.Get(api.ClusterHeader); wanted != "" && wanted != id {
					w.WriteHeader(http.StatusMisdirectedRequest)
				}
				_, _ = w.Write([]byte(id))
			}))
		}
		client := dial(t, addresses...)
		client.survey()
		changed.Store(true)
		client.identity.observe(1, c.ids[1]) // as after a refused request
		if surveys := !client.identity.certain; surveys != (c.ids[1] == recovered) {
			t.Errorf("%s: a survey is due: %v", name, surveys)
		}
		client.survey()
		var by []byte
		if err := client.Get(t.Context(), "/workers", nil, &by); string(by) != c.want || (err != nil) != (c.want == "") {
			t.Errorf("%s: served by %q, want %q: %v", name, by, c.want, err)
		}
	}
}

func TestFrozenNodeIsLeft(t *testing.T) {
	t.Parallel()
	frozen, err := net.Listen("tcp", "127.0.0.1:0") // the kernel accepts connections, and they get no response
	if err != nil {
		t.Fatal(err)
	}
	defer frozen.Close()
	c, err := New(frozen.Addr().String()+","+node(t, func(http.ResponseWriter, *http.Request) {}), time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if err := c.Get(ctx, "/workers", nil, nil); err != nil {
		t.Error(err)
	}
}

func TestSlowRequestStaysAtItsNode(t *testing.T) {
	t.Parallel()
	checks := make(chan struct{}, 100)
	slow := node(t, func(_ http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/health" {
			checks <- struct{}{}
			return
		}
		for range 3 {
			select {
			case <-checks:
			case <-r.Context().Done():
			}
		}
	})
	c, err := New(slow+","+node(t, func(http.ResponseWriter, *http.Request) {}), time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	if err := c.Get(t.Context(), "/dump", nil, nil); err != nil || c.Base() != slow {
		t.Errorf("error %v, at %s instead of %s", err, c.Base(), slow)
	}
}
