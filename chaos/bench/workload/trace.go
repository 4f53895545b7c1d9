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
	t = fitTrace(t, c.Blocks*c.BlockSize/t.TokensPerID)
	if len(c.Prompts) > 0 {
		setPrompts(t, c.Prompts, c.ChangePrompts)
	}
	return t
}

// fitTrace returns a new trace with about the given number of distinct IDs. It repeats a short trace,
// with new conversations below the same first IDs.
func fitTrace(t *trace.Trace, ids int) *trace.Trace {
	out, seen := &trace.Trace{TokensPerID: t.TokensPerID}, map[uint32]bool{}
	top, _ := t.MaxID()
	span, sessions := t.Span(), t.Sessions()
	for lap := uint64(0); ; lap++ {
		bench.Require(lap == 0 || (lap+1)*(uint64(top)+1) <= math.MaxInt32, trace.ErrRange, "the trace's ids are too large to repeat it; lower --blocks")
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

// setPrompts replaces the first id of every request with one of several system prompts, in the
// given shares. A conversation, recognized by its second id, keeps its prompt. With change,
// other prompts take over in the middle of the trace.
func setPrompts(t *trace.Trace, shares []int, change bool) {
	var prompts []uint32
	top, _ := t.MaxID()
	for i, share := range shares {
		prompts = append(prompts, slices.Repeat([]uint32{top + 1 + uint32(i)}, share)...)
	}
	for i, r := range t.Requests {
		if len(r.IDs) == 0 {
			continue
		}
		conversation := uint64(r.IDs[min(1, len(r.IDs)-1)] * 0x9e3779b1)
		r.IDs[0] = prompts[conversation*uint64(len(prompts))>>32]
		if change && i >= len(t.Requests)*changeAt/100 {
			r.IDs[0] += uint32(len(shares))
		}
	}
}

// changeAt is the percentage of requests after which Config.ChangePrompts takes effect. That is after
// the warm-up, so the cluster has adapted to the first prompts.
const changeAt = 100 * warmUpShare

// LoadTrace reads the first requests of a trace file. If path is empty, it generates a trace shaped
// like the public one.
func LoadTrace(path string, requests int) *trace.Trace {
	if path == "" {
		return bench.Must(trace.Generate(trace.DefaultGenerate(requests)))
	}
	return bench.Must(trace.ReadFile(path)).Head(requests)
}
