package bench_test

import (
	"errors"
	"math"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench/fleetbench"
	"github.com/kvcluster/kvcluster/chaos/testtier"
)

func shortFleet(t *testing.T, workers int) fleetbench.Config {
	return fleetbench.Config{
		Program:   buildCommand(t),
		Harness:   buildHarness(t),
		Workers:   []int{workers},
		Repeat:    1,
		EventRate: 1,
		QueryRate: 20,
		Idle:      500 * time.Millisecond,
		Window:    500 * time.Millisecond,
		Timeout:   time.Minute,
	}
}

// TestFleetInItsShortForm runs every phase, each of which checks the cluster's responses.
func TestFleetInItsShortForm(t *testing.T) {
	testtier.Long.Require(t)
	t.Parallel()
	c := shortFleet(t, 24)
	c.Phases = []string{"all"}
	c.Keep = t.TempDir()
	r, err := fleetbench.Measure(t.Context(), c)
	if err != nil && !errors.Is(err, fleetbench.ErrBlamed) { // other tests can starve a node
		t.Fatal(err)
	}
	figures := r.Rows[0].Figures
	for _, name := range strings.Fields(`register_s register_cpu_s idle_cpu_ms_per_s metrics_cpu_ms dump_cpu_s failover_s
		failover_cpu_s unregister_s unregister_cpu_s descriptors rss_mib memory_descriptors_per_worker tools_workers_kib
		tools_command_ms kill_moved_streams return_moved_streams join_moved_streams stop_moved_streams
		stop_unmarked_percent restart_moved_streams replace_queries usage_import_s usage_dashboard_ms usage_start_scores_s`) {
		if s := figures[name]; !(s.Median > 0) {
			t.Errorf("%s is %v", name, s.Median)
		}
	}
	// In such short windows, noise can make a difference of CPU times negative.
	for _, name := range strings.Fields("queries_some_cpu_ms add_cpu_ms churn_query_cpu_ms proxy_request_cpu_ms kill_cpu_ms_per_stream") {
		if s := figures[name]; s.Median == 0 || math.IsNaN(s.Median) || math.IsInf(s.Median, 0) {
			t.Errorf("%s is %v", name, s.Median)
		}
	}
	if profiles, _ := filepath.Glob(filepath.Join(c.Keep, "*", "stop-n*.pprof")); len(profiles) == 0 {
		t.Error("no profile was kept")
	}
	var out strings.Builder
	if err := r.Print(&out); err != nil || !strings.Contains(out.String(), "time to unregister 24 workers") {
		t.Errorf("error %v, report:\n%s", err, out.String())
	}
}

func TestArrivalsInTheirShortForm(t *testing.T) {
	testtier.Long.Require(t)
	t.Parallel()
	c := shortFleet(t, 4)
	c.Arrivals = 2
	r, err := fleetbench.Measure(t.Context(), c)
	if err != nil || r.Rows[0].Figures["arrival_cpu_ms"].Median == 0 {
		t.Errorf("error %v, report %+v", err, r)
	}
}
