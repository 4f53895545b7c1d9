package server

import (
	"testing"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/auth"
)

// A mistyped block size, or the URL of an engine that differs, must not remove a fleet that only feeds the index.
func TestAnotherBlockSizeReplacesOnlyWorkersWithoutAnEngine(t *testing.T) {
	held := [indexer.NumTiers]uint64{indexer.Device: 1}
	for name, c := range map[string]struct {
		engine string
		stream StreamStatus // of the worker t; s has never connected
		status int
	}{
		"never connected":     {"e", StreamStatus{State: StreamPending}, 201},
		"only other sizes":    {"e", StreamStatus{State: StreamActive, Batches: 1, BlockSizeMismatches: 1}, 201},
		"its own ID":          {"t", StreamStatus{State: StreamActive, Batches: 1, Held: held}, 201},
		"idle":                {"e", StreamStatus{State: StreamActive}, 409},
		"restarting":          {"e", StreamStatus{State: StreamPending, Batches: 1}, 409},
		"inherited blocks":    {"e", StreamStatus{State: StreamPending, Held: held}, 409},
		"several block sizes": {"e", StreamStatus{State: StreamActive, Batches: 2, BlockSizeMismatches: 1, Held: held}, 409},
	} {
		f, _ := guarded(t, closedAccess(newKey))
		register := func(id, more string) int {
			body := `{"instance_id":"` + id + `","model_name":"fleet","endpoint":"tcp://` + id + `:5557",` + more + `}`
			return f.do("POST", "/register", "application/json", body, "Authorization", "Bearer "+auth.Token(newKey, auth.Route)).status
		}
		register("s", `"block_size":16`)
		register("t", `"block_size":16`)
		f.fake.stream("s", 0).State = StreamPending
		c.stream.Instance = "t"
		*f.fake.stream("t", 0) = c.stream
		status := register(c.engine, `"block_size":32,"serving_url":"http://engine:8000"`)
		if _, kept := f.fake.View().Worker("s"); status != c.status || kept != (status == 409) {
			t.Errorf("%s: HTTP %d, want %d; the fleet is kept: %v", name, status, c.status, kept)
		}
	}
}
