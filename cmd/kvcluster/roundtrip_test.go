package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"
)

// awaitFile returns the content of a file once it exists.
func awaitFile(t *testing.T, path string) string {
	t.Helper()
	deadline := time.Now().Add(20 * time.Second)
	for {
		raw, err := os.ReadFile(path)
		if err == nil {
			return string(raw)
		}
		if time.Now().After(deadline) {
			t.Fatalf("after 20 s: %v", err)
		}
		time.Sleep(10 * time.Millisecond)
	}
}

// lockedBuffer collects the output of a command that runs concurrently with the test.
type lockedBuffer struct {
	mu struct {
		sync.Mutex
		b bytes.Buffer
	}
}

func (l *lockedBuffer) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.mu.b.Write(p)
}

func (l *lockedBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.mu.b.String()
}

// beside runs a command in the background until the test ends, and returns its output buffers.
func beside(t *testing.T, args ...string) (stdout, stderr *lockedBuffer) {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	stdout, stderr = &lockedBuffer{}, &lockedBuffer{}
	ended := make(chan int, 1)
	go func() { ended <- run(ctx, args, stdout, stderr) }()
	t.Cleanup(func() {
		cancel()
		if code := <-ended; code != exitOK {
			t.Errorf("kvcluster %s: exit code %d\n%s", strings.Join(args, " "), code, stderr)
		}
	})
	return stdout, stderr
}

// serve runs a node and returns its URL.
func serve(t *testing.T, args ...string) string {
	t.Helper()
	address := filepath.Join(t.TempDir(), "address")
	beside(t, append([]string{"serve", "--listen", "127.0.0.1:0", "--address-file", address}, args...)...)
	return "http://" + awaitFile(t, address)
}

// ok runs a command that has to succeed.
func ok(t *testing.T, args ...string) string {
	t.Helper()
	code, out, errs := kvcluster(t, args...)
	if code != exitOK {
		t.Fatalf("kvcluster %s: exit code %d\n%s%s", strings.Join(args, " "), code, out, errs)
	}
	return out
}

func parsed[T any](t *testing.T, text string) (v T) {
	t.Helper()
	if err := json.Unmarshal([]byte(text), &v); err != nil {
		t.Fatalf("%v in %q", err, text)
	}
	return v
}

func awaitTrue(t *testing.T, done func() string) {
	t.Helper()
	deadline := time.Now().Add(20 * time.Second)
	for {
		last := done()
		if last == "" {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("after 20 s: %s", last)
		}
		time.Sleep(20 * time.Millisecond)
	}
}

// TestRoundTrip runs the client commands against a node, as a user or a script would.
func TestRoundTrip(t *testing.T) {
	cleanEnvironment(t)
	url := serve(t)
	t.Setenv("KVCLUSTER_SERVER", url)
	if out := ok(t, "workers"); !strings.Contains(out, "no workers are registered") {
		t.Errorf("workers of an empty node: %q", out)
	}

	// Mock workers play a trace and stay registered.
	out := ok(t, "mock", "--workers", "2", "--format", "vllm-map", "--requests", "30", "--speedup", "0", "--keep", "--quiet", "--model", "trip", "--register", url)
	if !strings.Contains(out, "stored") {
		t.Errorf("the summary of mock says nothing of stores: %q", out)
	}
	type workers []struct {
		Instance  any `json:"instance_id"`
		Listeners map[string]struct {
			Endpoint string
			Held     map[string]int
		}
	}
	code, _, errs := kvcluster(t, "mock", "--workers", "1", "--first-instance", "9", "--requests", "3", "--speedup", "0", "--quiet", "--model", "trip", "--register", url)
	if code != exitOK || !strings.Contains(errs, "--stay") {
		t.Errorf("mock workers that leave nothing to query do not say so: exit code %d, %q", code, errs)
	}
	w := parsed[workers](t, ok(t, "workers", "--json"))
	if len(w) != 2 || w[0].Listeners["0"].Endpoint == "" {
		t.Fatalf("two workers were registered: %+v", w)
	}
	if table := ok(t, "workers", "--model", "trip"); strings.Count(table, "trip") != 2 || !strings.HasPrefix(table, "WORKER") {
		t.Errorf("table of workers:\n%s", table)
	}
	if other := parsed[workers](t, ok(t, "workers", "--model", "other", "--json")); len(other) != 0 {
		t.Errorf("workers of another model: %+v", other)
	}
	status := parsed[map[string]any](t, ok(t, "status", "--json"))
	if status["ready"] != true {
		t.Errorf("status: %v", status)
	}
	if page := ok(t, "status"); !strings.Contains(page, "ready") || !strings.Contains(page, url) {
		t.Errorf("status page:\n%s", page)
	}
	if lines := ok(t, "top", "--count", "2", "--period", "50ms"); strings.Count(lines, "events/s=") != 2 || strings.Contains(lines, "\x1b") {
		t.Errorf("two looks that are no terminal's:\n%q", lines)
	}

	// Register a worker whose ID does not fit a float64 exactly.
	const id = "18446744073709551615"
	if out := ok(t, "register", id, "tcp://127.0.0.1:1", "--model", "trip", "--block-size", "16", "--json"); parsed[map[string]string](t, out)["status"] != "ok" {
		t.Errorf("register: %q", out)
	}
	if out := ok(t, "register", id, "tcp://127.0.0.1:1", "--model", "trip", "--block-size", "16"); !strings.Contains(out, "already registered") {
		t.Errorf("registered twice: %q", out)
	}
	for _, other := range [][]string{
		{"tcp://127.0.0.1:2", "--model", "trip"}, {"tcp://127.0.0.1:1", "--model", "trip", "--replay", "tcp://127.0.0.1:3"},
		{"tcp://127.0.0.1:1", "--model", "trip", "--salt", "s"}, {"tcp://127.0.0.1:1", "--model", "other"},
	} {
		code, _, errs = kvcluster(t, append([]string{"register", id, "--block-size", "16"}, other...)...)
		if code != exitFailed || !strings.Contains(errs, "at tcp://127.0.0.1:1; ") || !strings.Contains(errs, "unregister "+id+" --model trip") {
			t.Errorf("registered as %v too: exit code %d, %q", other, code, errs)
		}
	}
	code, _, errs = kvcluster(t, "register", "9", "tcp://127.0.0.1:1", "--model", "trip", "--block-size", "32")
	if code != exitFailed || !strings.Contains(errs, "block_size mismatch") {
		t.Errorf("registered with another block size: exit code %d, %q", code, errs)
	}
	if table := ok(t, "workers"); !strings.Contains(table, id+" ") || strings.Count(table, "no replay endpoint") != 1 {
		t.Errorf("the id %s is not in the table, or not it alone has no replay endpoint:\n%s", id, table)
	}
	if out := ok(t, "unregister", id, "--model", "trip"); !strings.Contains(out, "gone") {
		t.Errorf("unregister: %q", out)
	}
	code, _, errs = kvcluster(t, "unregister", id, "--model", "trip")
	if code != exitNotFound || !strings.Contains(errs, "not found") {
		t.Errorf("unregistered twice: exit code %d, %q", code, errs)
	}
	code, _, errs = kvcluster(t, "query", "--model", "nobody", "--tokens", "1 2 3")
	if code != exitNotFound || !strings.Contains(errs, "no indexer for model=nobody") || !strings.Contains(errs, "registered models: trip (HTTP 404)\n") {
		t.Errorf("query of an unknown model: exit code %d, %q", code, errs)
	}
}

// A recorded stream is published again; query and explain find it.
func TestRecordReplayQueryExplain(t *testing.T) {
	cleanEnvironment(t)
	url := serve(t)
	t.Setenv("KVCLUSTER_SERVER", url)
	dir := t.TempDir()
	rec := filepath.Join(dir, "worker.rec")

	// Record a mock worker that keeps publishing.
	_, log := beside(t, "--verbose", "mock", "--workers", "1", "--format", "vllm-map", "--repeat=-1", "--requests", "40", "--speedup", "50", "--quiet", "--model", "live", "--register", url)
	endpoint := published(t, log)
	if out := ok(t, "replay", "--record", endpoint, "--batches", "40", rec); !strings.Contains(out, "recorded 40 batches") {
		t.Fatalf("record: %q", out)
	}
	// A single refresh of top already has a rate.
	awaitTrue(t, func() string {
		out := ok(t, "top", "--count", "1", "--json")
		if report := parsed[map[string]any](t, out); report["events_per_second"].(float64) > 0 && report["ready"] == true {
			return ""
		}
		return "one look at a busy node: " + out
	})
	// Replay the recording as another worker.
	_, played := beside(t, "replay", rec, "--rate", "1000", "--register", "77", "--model", "again", "--block-size", "16", "--settle", "1s", "--stay")
	type workers []struct {
		Instance  any `json:"instance_id"`
		Listeners map[string]struct{ Batches int }
	}
	awaitTrue(t, func() string {
		for _, w := range parsed[workers](t, ok(t, "workers", "--model", "again", "--json")) {
			if w.Listeners["0"].Batches >= 40 {
				return ""
			}
		}
		return "the replayed batches have not come: " + played.String()
	})
	hash := firstRootBlock(t, url)
	prompt := filepath.Join(dir, "prompt.txt")
	if err := os.WriteFile(prompt, []byte(fmt.Sprintf("[%s]\n", hash)), 0o644); err != nil {
		t.Fatal(err)
	}
	awaitTrue(t, func() string {
		out := ok(t, "query", "--model", "again", "--hashes", "--file", prompt)
		if strings.Contains(out, "\n77 ") && strings.Contains(out, "16") {
			return ""
		}
		return "the block is not found: " + out
	})
	type response struct {
		Scores map[string]map[string]int
	}
	if a := parsed[response](t, ok(t, "query", "--model", "again", "--hashes", "--tokens", hash, "--json")); a.Scores["77"]["0"] != 16 {
		t.Errorf("query as JSON: %+v", a)
	}
	text := ok(t, "query", "--model", "again", "--hashes", "--tokens", hash, "--explain", "--instance", "77")
	if !strings.Contains(text, "device") && !strings.Contains(text, "held") {
		t.Errorf("explanation: %q", text)
	}
	parsed[map[string]any](t, ok(t, "query", "--model", "again", "--hashes", "--tokens", hash, "--explain", "--instance", "77", "--json"))
	code, _, errs := kvcluster(t, "query", "--model", "again", "--hashes", "--tokens", hash, "--explain", "--instance", "78")
	if code != exitNotFound || !strings.Contains(errs, `worker "78" not found`) {
		t.Errorf("an explanation of nobody: exit code %d, %q", code, errs)
	}
	if out := ok(t, "query", "--model", "again", "--tokens", strings.Repeat("1 ", 16)); !strings.Contains(out, "no worker holds") {
		t.Errorf("query of what nobody has: %q", out)
	}
	ok(t, "unregister", "77", "--model", "again")
}

// With --stay, mock and replay report once that they have published everything.
func TestStayReportsTheEndOnce(t *testing.T) {
	cleanEnvironment(t)
	rec := filepath.Join(t.TempDir(), "worker.rec")
	_, mock := beside(t, "mock", "--workers", "1", "--requests", "5", "--speedup", "0", "--stay")
	awaitMessage := func(log *lockedBuffer, what string) {
		t.Helper()
		awaitTrue(t, func() string {
			if n := strings.Count(log.String(), what+"; "); n != 1 {
				return fmt.Sprintf("%d times %q in %q", n, what, log)
			}
			return ""
		})
	}
	awaitMessage(mock, "The trace has ended")

	_, log := beside(t, "--verbose", "mock", "--workers", "1", "--requests", "40", "--repeat=-1", "--speedup", "50", "--quiet")
	endpoint := published(t, log)
	ok(t, "replay", "--record", endpoint, "--batches", "3", rec)
	_, replay := beside(t, "replay", rec, "--rate", "1000", "--settle", "1ms", "--stay")
	awaitMessage(replay, "That was the whole recording")
}

// published returns the address of the first mock worker that a verbose log names.
func published(t *testing.T, log *lockedBuffer) (endpoint string) {
	t.Helper()
	awaitTrue(t, func() string {
		if _, after, ok := strings.Cut(log.String(), "endpoint=tcp"); ok {
			endpoint, _, _ = strings.Cut("tcp"+after, " ")
			return ""
		}
		return "the mock does not say where it publishes: " + log.String()
	})
	return endpoint
}

// firstRootBlock returns the local hash of a block at the root of model "again".
func firstRootBlock(t *testing.T, url string) string {
	t.Helper()
	resp, err := http.Get(url + "/dump?model_name=again")
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	var dump map[string]struct {
		Events []struct {
			Event struct {
				Data struct {
					Stored *struct {
						Parent *uint64 `json:"parent_hash"`
						Blocks []struct {
							Tokens json.Number `json:"tokens_hash"`
						}
					}
				}
			}
		}
	}
	if err := json.NewDecoder(resp.Body).Decode(&dump); err != nil {
		t.Fatal(err)
	}
	for _, d := range dump {
		for _, e := range d.Events {
			if s := e.Event.Data.Stored; s != nil && s.Parent == nil && len(s.Blocks) > 0 {
				return s.Blocks[0].Tokens.String()
			}
		}
	}
	t.Fatal("the dump has no block at the root")
	return ""
}
