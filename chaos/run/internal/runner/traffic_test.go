package runner

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/run/internal/check"
	"github.com/kvcluster/kvcluster/transport/zmq"
)

// engines returns traffic without a cluster.
func engines(t *testing.T) *traffic {
	network, err := zmq.New(zmq.Config{})
	if err != nil {
		t.Fatal(err)
	}
	tr := &traffic{began: time.Now(), cancel: func() {}, network: network, prompts: newPrompts(), h: &check.History{}}
	if err := tr.openEngines(); err != nil {
		t.Fatal(err)
	}
	return tr
}

func TestEnginesKeepTheSystemPromptAndEvictTheRest(t *testing.T) {
	tr := engines(t)
	const system = 1<<systemBlocks - 1
	for w, e := range tr.engines {
		for i := range 2 * len(tr.prompts) {
			p := i * 37 % len(tr.prompts)
			tr.step(w, p, func() error { return e.Serve(tr.prompts[p].tokens, make([]uint32, blockSize+1)) })
			if all := uint64(1)<<len(tr.prompts[p].keys) - 1; e.held[p] != all || e.held[0]&system != system {
				t.Fatalf("worker %d, request %d: holds %b of its prompt and %b of the first", w, i, e.held[p], e.held[0])
			}
		}
		if e.held[0] == 1<<len(tr.prompts[0].keys)-1 {
			t.Errorf("worker %d did not evict the first conversation", w)
		}
	}
	evidence, err := tr.RestartEngine(t.Context(), "1", 0)
	if err != nil || evidence == "" || tr.engines[0].held[0] != 0 {
		t.Errorf("restart: evidence %q, error %v, holds %b", evidence, err, tr.engines[0].held[0])
	}
	tr.OutrunReplay(t.Context())
	if h := tr.Stop(); len(h.Errors) > 0 {
		t.Error(h.Errors)
	}
}

func TestStallsAreMerged(t *testing.T) {
	var stalls []check.Stall
	for _, s := range []check.Stall{{From: 1, To: 2}, {From: 4, To: 5}, {From: 6, To: 7}, {From: 5, To: 9}} {
		stalls = addStall(stalls, s)
	}
	if want := []check.Stall{{From: 1, To: 2}, {From: 4, To: 9}}; !slices.Equal(stalls, want) {
		t.Errorf("stalls are %v, want %v", stalls, want)
	}
}

func TestStopFindsCrashesInLogs(t *testing.T) {
	tr, log := engines(t), filepath.Join(t.TempDir(), "n1.log")
	text := "level=INFO msg=started\npanic: nil map\nfatal error: concurrent map writes\nlevel=WARN msg=\"http: panic serving 10.0.0.1\"\n"
	if err := os.WriteFile(log, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	tr.SetNodes([]trafficNode{{Name: "n1", Log: log}})
	if h := tr.Stop(); len(h.Crashes) != 3 {
		t.Errorf("crashes are %q, want three", h.Crashes)
	}
}
