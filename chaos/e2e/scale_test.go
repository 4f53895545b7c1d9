package e2e

import (
	"fmt"
	"path/filepath"
	"runtime"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/mock/mockengine"
	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/cluster/node"
)

// One node ingests five hundred publishers with replay sockets. All streams become active, their blocks are
// indexed, and no stream needs its own thread.
func TestFiveHundredPublishers(t *testing.T) {
	testtier.Long.Require(t)
	const workers = 500
	before := threads(t)
	url := startNode(t, func(c *node.Config) {
		// Probe less often: the test does not measure 500 streams probed three times a second.
		c.Ingest.ProbeAfter, c.Ingest.ProbeMax = 2*time.Second, 10*time.Second
	})
	start := time.Now()
	cfg := mockengine.Config{
		Workers: workers, Formats: []mockengine.Format{mockengine.VLLMMap, mockengine.SGLangMap, mockengine.VLLMArray, mockengine.TRTLLM},
		BlockSize: 16, Capacity: 256, Trace: conversations(t, workers), MaxBatchRate: 100,
		Hash: mockengine.HashFast, Driver: mockengine.PlanConfig{Policy: mockengine.Random},
	}
	f, tr, _ := startFleet(t, url, cfg)
	await(t, 20*time.Second, func() string {
		if n := metricAt(t, url, "dynamo_kvindexer_listeners", `status="active"`); n != workers {
			return fmt.Sprintf("%v of %d streams are active", n, workers)
		}
		return ""
	})
	active := time.Since(start)
	settle(t, url, f, time.Minute)
	for p := range f.Plan().Trace().Requests[:100] {
		if diff := promptDiff(t, url, f, tr, p, cfg.BlockSize); diff != "" {
			t.Fatalf("request %d: %s", p, diff)
		}
	}
	st := statusOf(t, url)
	n := threads(t)
	t.Logf("%d streams active after %v, settled after %v: %d blocks held, %d threads (%d before), %d goroutines, %d MiB resident",
		workers, active.Round(time.Millisecond), time.Since(start).Round(time.Millisecond), st.Index.Held["device"], n, before, runtime.NumGoroutine(), resident(t)>>20)
	if n > before+40 {
		t.Errorf("%d threads for %d publishers, %d before", n, workers, before)
	}
}

// threads counts this process's threads.
func threads(t *testing.T) int {
	t.Helper()
	list, err := filepath.Glob("/proc/self/task/*")
	if err != nil || len(list) == 0 {
		t.Fatalf("threads: %v", err)
	}
	return len(list)
}
