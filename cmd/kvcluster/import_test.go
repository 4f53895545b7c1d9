package main

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/workerfile"
)

func writeEntries(t *testing.T, entries []string) (file string) {
	file = filepath.Join(t.TempDir(), "workers.json")
	if err := os.WriteFile(file, []byte("["+strings.Join(entries, ",")+"]"), 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}

// importTo imports two ranks for each worker into an empty node that responds to registrations with status.
func importTo(t *testing.T, workers int, status func(client.Registration) int) (code int, output string) {
	cleanEnvironment(t)
	var entries []string
	for i := range 2 * workers {
		entries = append(entries, fmt.Sprintf(`{"instance_id":"w%d","dp_rank":%d,"model_name":"m","block_size":16,"endpoint":"ipc:///nonexistent/%d"}`, i%workers, i/workers, i))
	}
	mux := http.NewServeMux()
	mux.HandleFunc("GET /workers", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "[]") })
	mux.HandleFunc("POST /register", func(w http.ResponseWriter, req *http.Request) {
		var r client.Registration
		if err := json.NewDecoder(req.Body).Decode(&r); err != nil {
			t.Error(err)
		}
		w.WriteHeader(status(r))
	})
	node := httptest.NewServer(mux)
	defer node.Close()
	code, out, errs := kvcluster(t, "import", writeEntries(t, entries), "-s", node.URL)
	return code, out + errs
}

func TestImportOverlapsWorkersButNotTheirRanks(t *testing.T) {
	var mu sync.Mutex
	waiting, done := 0, map[string]bool{}
	full := make(chan struct{})
	code, output := importTo(t, 2*workerfile.Concurrency, func(r client.Registration) int {
		mu.Lock()
		waiting++
		if waiting == workerfile.Concurrency {
			close(full)
		}
		if r.Rank == 1 && !done[string(r.Instance)] {
			t.Errorf("rank 1 of %s overtook rank 0", r.Instance)
		}
		mu.Unlock()
		select {
		case <-full:
		case <-time.After(20 * time.Second):
			return http.StatusInternalServerError
		}
		mu.Lock()
		defer mu.Unlock()
		done[string(r.Instance)] = true
		return http.StatusCreated
	})
	if code != exitOK || !strings.Contains(output, fmt.Sprintf("imported %d ranks", 4*workerfile.Concurrency)) {
		t.Errorf("exit code %d: %s", code, output)
	}
}

func TestFailedImportStopsAndCountsWhatWasRegistered(t *testing.T) {
	const workers, limit = 1000, 100
	var mu sync.Mutex
	requests := 0
	code, output := importTo(t, workers, func(client.Registration) int {
		mu.Lock()
		defer mu.Unlock()
		requests++
		if requests > limit {
			return http.StatusInternalServerError
		}
		return http.StatusCreated
	})
	if code == exitOK || !strings.Contains(output, fmt.Sprint(limit, " ranks were imported")) {
		t.Errorf("exit code %d: %s", code, output)
	}
	if requests > limit+workerfile.Concurrency {
		t.Errorf("%d requests followed the failure", requests-limit)
	}
}

// importDrained imports drained workers into an empty node that leaves their registrations and drains to change.
func importDrained(ctx context.Context, t *testing.T, workers int, change http.HandlerFunc) (code int, output string) {
	cleanEnvironment(t)
	var entries []string
	for i := range workers {
		entries = append(entries, fmt.Sprintf(`{"instance_id":"w%d","model_name":"m","block_size":16,"endpoint":"ipc:///nonexistent/%[1]d","draining":true}`, i))
	}
	mux := http.NewServeMux()
	mux.HandleFunc("GET /workers", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "[]") })
	mux.HandleFunc("POST /", change)
	node := httptest.NewServer(mux)
	defer node.Close()
	var out lockedBuffer
	code = run(ctx, []string{"import", writeEntries(t, entries), "-s", node.URL}, &out, &out)
	return code, out.String()
}

func TestInterruptedImportDrainsWhatItHasRegisteredAndFails(t *testing.T) {
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	var registered, drained atomic.Int64
	code, output := importDrained(ctx, t, 2*workerfile.Concurrency, func(w http.ResponseWriter, r *http.Request) {
		interrupt()
		if r.URL.Path == "/register" {
			registered.Add(1)
		} else {
			drained.Add(1)
		}
		fmt.Fprint(w, "{}")
	})
	if registered.Load() != drained.Load() || registered.Load() > workerfile.Concurrency {
		t.Errorf("%d workers were registered, and %d drained", registered.Load(), drained.Load())
	}
	if code != exitFailed || !strings.Contains(output, fmt.Sprintf("interrupted; %d ranks were imported", registered.Load())) {
		t.Errorf("exit code %d after %d registrations: %s", code, registered.Load(), output)
	}
}

func TestImportCountsTheWorkersThatItCouldNotDrain(t *testing.T) {
	const workers = 3
	var registered atomic.Int64
	all := make(chan struct{})
	code, output := importDrained(t.Context(), t, workers, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/register" {
			if registered.Add(1) == workers {
				close(all)
			}
			return
		}
		select {
		case <-all:
		case <-r.Context().Done():
		}
		w.WriteHeader(http.StatusInternalServerError)
	})
	if code == exitOK || !strings.Contains(output, "drain worker w0") || !strings.Contains(output, "it and 2 more workers are routable") {
		t.Errorf("exit code %d: %s", code, output)
	}
}
