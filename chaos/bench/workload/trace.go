package workload

import (
	"math"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/mock/trace"
)

// traceOf returns the requests: those of a file, or generated ones with many first blocks.
func traceOf(c Config) (t *trace.Trace) {
	if c.Trace != "" {
		t = bench.Must(trace.ReadFile(c.Trace))
	} else {
		// A generated request adds about 300 blocks of 16 tokens. fitTrace drops the excess.
		g := trace.DefaultGenerate(c.Blocks/1600*c.BlockSize + 100)
		g.Common, g.SystemPrompts, g.SystemSkew = 0, 1000, 0.5
		g.SystemTokens = trace.LogNormal{Median: 1500, Sigma: 0.5}
		t = bench.Must(trace.Generate(g))
	}
	return fitTrace(t, c.Blocks*c.BlockSize/t.TokensPerID)
}

// fitTrace returns a new trace with about the given number of distinct IDs. It repeats a short trace,
// with new conversations below the same first IDs.
func fitTrace(t *trace.Trace, ids int) *trace.Trace {
	out, seen := &trace.Trace{TokensPerID: t.TokensPerID}, map[uint32]bool{}
	top, _ := t.MaxID()
	span, sessions := t.Span(), t.Sessions()
	for lap := uint64(0); ; lap++ {
		bench.Require(lap == 0 || (lap+1)*(uint64(top)+1) <= math.MaxInt32, trace.ErrRange, "the trace's ids are too large to repeat it")
		before := len(seen)
		for _, r := range t.Requests {
			r.IDs = slices.Clone(r.IDs)
			for i := range r.IDs {
				if i > 0 {
					r.IDs[i] += uint32(lap) * (top + 1)
				}
				seen[r.IDs[i]] = true
			}
			r.Time += time.Duration(lap) * span
			r.Session += uint32(int(lap) * sessions)
			if out.Requests = append(out.Requests, r); len(seen) >= ids {
				return out
			}
		}
		if len(seen) == before {
			return out
		}
	}
}

// LoadTrace reads the first requests of a trace file. If path is empty, it generates a trace shaped
// like the public one.
func LoadTrace(path string, requests int) *trace.Trace {
	if path == "" {
		return bench.Must(trace.Generate(trace.DefaultGenerate(requests)))
	}
	return bench.Must(trace.ReadFile(path)).Head(requests)
}
