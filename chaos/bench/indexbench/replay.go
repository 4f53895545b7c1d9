package indexbench

import (
	"runtime/debug"
	"slices"
	"strconv"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/report"
)

// replayWindows returns the durations, in ms, into which the op list is compressed.
func replayWindows(quick bool) []string {
	if quick {
		return []string{"1500", "375"}
	}
	return []string{"24000", "12000", "6000", "3000", "1500", "750", "375"}
}

func replayRow() Row {
	r := Row{
		Name: "replay", Title: "open-loop replay by deadlines: ingest and lane on one core, issuer and reader on the other",
		Arms: replayWindows(false), QuickArms: replayWindows(true), run: runReplay, derive: deriveReplay,
		Measures: []report.Measure{
			{Key: "keepup.rate", Title: "highest offered rate kept up with", Unit: "M block ops/s", HigherIsBetter: true, Scale: 1e6},
			{Key: "overload.rate", Title: "achieved at the shortest valid window, drain included", Unit: "M block ops/s", HigherIsBetter: true, Scale: 1e6},
		},
	}
	for _, w := range r.Arms {
		r.Measures = append(r.Measures,
			report.Measure{Key: w + ".valid", Title: w + " ms: share of repetitions that are valid", Unit: "", HigherIsBetter: true},
			report.Measure{Key: w + ".headline", Title: w + " ms: share whose latencies count", Unit: "", HigherIsBetter: true},
			report.Measure{Key: w + ".kept", Title: w + " ms: share of repetitions that kept up", Unit: "", HigherIsBetter: true},
			report.Measure{Key: w + ".achieved", Title: w + " ms: achieved", Unit: "M block ops/s", HigherIsBetter: true, Scale: 1e6},
			report.Measure{Key: w + ".service.p50", Title: w + " ms: query service p50", Unit: "ns"},
			report.Measure{Key: w + ".service.p99", Title: w + " ms: query service p99", Unit: "ns"},
			report.Measure{Key: w + ".query.p99", Title: w + " ms: query from its intended time, p99", Unit: "us", Scale: 1e3},
			report.Measure{Key: w + ".update.p50", Title: w + " ms: update visible after its intended time, p50", Unit: "us", Scale: 1e3},
			report.Measure{Key: w + ".update.p99", Title: w + " ms: update visible after its intended time, p99", Unit: "us", Scale: 1e3},
			report.Measure{Key: w + ".cpu", Title: w + " ms: CPU of the index for 1,000 block ops", Unit: "us"},
		)
	}
	return r
}

// deriveReplay prefixes each window's figures with its name. It adds the rates of the shortest valid
// window and of the shortest window in which the index kept up.
func deriveReplay(arms map[string]Result) map[string]float64 {
	out := map[string]float64{"keepup.rate": 0, "overload.rate": 0}
	var windows []int
	for w, r := range arms {
		for k, v := range r.Figures {
			out[w+"."+k] = v
		}
		n, _ := strconv.Atoi(w) // made by replayWindows
		windows = append(windows, n)
	}
	slices.Sort(windows)
	for _, n := range windows {
		f := arms[strconv.Itoa(n)].Figures
		if f["valid"] == 1 && out["overload.rate"] == 0 {
			out["overload.rate"] = f["achieved"]
		}
		if f["kept"] == 1 {
			out["keepup.rate"] = f["offered"]
			break
		}
	}
	return out
}

func runReplay(b *bencher) {
	window, err := strconv.Atoi(b.job.Arm)
	bench.Require(err == nil && window > 0, bench.ErrJob, "window %q ms", b.job.Arm)
	tape := b.tape()
	p := newReplay(tape, int64(window)*1e6, b.clock)
	debug.FreeOSMemory()
	b.profiled(func() { p.run(b) })
	b.inputs("op list by the arrivals of its trace, each worker's timeline stretched over the window; %d queries, %d events, %d block ops", tape.Queries(), p.events, tape.BlockOps())
	p.report(b)
	p.check()
}
