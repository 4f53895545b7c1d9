//go:build ondemand

package llmd

import (
	"flag"
	"fmt"
	"net"
	"os"
	"slices"
	"testing"
	"text/tabwriter"
)

var (
	kvcluster   = flag.String("kvcluster", "", "the kvcluster executable")
	picker      = flag.String("picker", "", "the kvcluster-llmd executable")
	envoyBinary = flag.String("envoy", "", "Envoy's executable")
	envoyConfig = flag.String("envoy-config", "deploy/envoy.yaml", "Envoy's configuration")
	workload    = flag.String("workload", "generated", "generated, agents, or the public trace conversation or synthetic")
	traces      = flag.String("traces", "traces", "directory of the public traces")
	requests    = flag.Int("requests", 600, "requests of each replay")
	engines     = flag.Int("engines", 8, "mock engines")
	capacity    = flag.Int("capacity", 65536, "blocks of each engine")
	load        = flag.Float64("load", 0.3, "share of the engines' time that the trace needs with a perfect cache")
	speed       = flag.Float64("speed", 20, "replay at most this many times faster than the trace")
	repeats     = flag.Int("repeat", 3, "replays of each case")
)

// maxReuseGap is how far the plugin may trail llm-d's index, in percentage points.
const maxReuseGap = 1.0

type setup struct {
	name    string
	pickers int
	restart bool // after half of the requests
}

// TestComparison replays both sides at the same time, so that other load on the machine affects both.
func TestComparison(t *testing.T) {
	if interfaces, err := net.Interfaces(); err != nil || slices.ContainsFunc(interfaces, func(i net.Interface) bool { return i.Flags&(net.FlagUp|net.FlagLoopback) == net.FlagUp }) {
		t.Fatalf("llm-d's picker binds every interface; use make bench NAME=llmd, which creates a network namespace (error %v)", err)
	}
	if min(*requests, *engines, *repeats) < 1 || !(*speed > 0) {
		t.Fatal("-requests, -engines, -repeat and -speed must be positive")
	}
	w, err := loadWorkload(*workload, *traces, *requests)
	if err == nil {
		w, err = w.atLoad(*load, *engines)
	}
	must(t, err)
	table := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
	fmt.Fprintf(table, "%s, %d x %d requests\nSETUP\tINDEX\tREUSE %%\tCPU MS/REQUEST\tOF THAT, NODE\tMEMORY MIB\tOF THAT, NODE\n", w.Name, *repeats, len(w.Trace.Requests))
	for _, s := range []setup{{"one", 1, false}, {"four", 4, false}, {"restart", 4, true}} {
		t.Run(s.name, func(t *testing.T) {
			var results [2][]result
			for range *repeats {
				ok := t.Run("pair", func(t *testing.T) {
					for side, name := range sides {
						t.Run(name, func(t *testing.T) {
							t.Parallel()
							r := replay(t, w.Trace, s, name == "kvcluster")
							t.Logf("%+v", r)
							results[side] = append(results[side], r)
						})
					}
				})
				if !ok {
					t.FailNow()
				}
			}
			var reuse [2]float64
			for side, name := range sides {
				fmt.Fprintf(table, "%s\t%s", s.name, name)
				for column := range results[side][0].columns() {
					var values []float64
					mean := 0.0
					for _, r := range results[side] {
						values, mean = append(values, r.columns()[column]), mean+r.columns()[column]/float64(*repeats)
					}
					if column == 0 {
						reuse[side] = mean
					}
					fmt.Fprintf(table, "\t%.1f (%.1f to %.1f)", mean, slices.Min(values), slices.Max(values))
				}
				fmt.Fprintln(table)
			}
			if reuse[0]-reuse[1] > maxReuseGap {
				t.Errorf("reuse is %.1f%% with llm-d's index and %.1f%% with the plugin", reuse[0], reuse[1])
			}
		})
	}
	must(t, table.Flush())
}

var sides = [2]string{"llm-d", "kvcluster"}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
