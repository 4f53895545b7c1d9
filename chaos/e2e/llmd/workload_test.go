//go:build ondemand

package llmd

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/chaos/mock/enginemodel"
	"github.com/kvcluster/kvcluster/chaos/mock/trace"
)

// generatedRequests is the default length of a generated workload.
const generatedRequests = 4000

// namedTrace is a workload.
type namedTrace struct {
	Name  string
	Trace *trace.Trace
}

// loadWorkload returns the first requests (0 = all) of "agents", or of the public trace
// "conversation" or "synthetic" in dir. "generated" imitates the conversation trace.
func loadWorkload(name, dir string, requests int) (w namedTrace, err error) {
	var tr *trace.Trace
	switch name {
	case "agents":
		return namedTrace{name, agents(cmp.Or(requests, generatedRequests))}, nil
	case "generated":
		tr, err = trace.Generate(trace.DefaultGenerate(cmp.Or(requests, generatedRequests)))
		return namedTrace{name, tr}, err
	}
	if tr, err = trace.ReadFile(filepath.Join(dir, name+"_trace.jsonl")); err != nil {
		return w, err
	}
	if len(tr.Requests) == 0 {
		return w, fmt.Errorf("the %s trace has no requests", name)
	}
	return namedTrace{name, tr.Head(cmp.Or(requests, len(tr.Requests))).InferSessions()}, nil
}

// atLoad changes the workload's pace, so that its requests need a share of the engines' time even
// with a perfect cache. The fixed cost of forward passes is not counted, since batching shares it.
// Load 0 keeps the trace's own pace.
func (w namedTrace) atLoad(load float64, engines int) (namedTrace, error) {
	if load == 0 {
		return w, nil
	}
	hardware := enginemodel.Sparse()
	tr, seen, work := w.Trace, map[uint32]bool{}, 0.0
	for i, r := range tr.Requests {
		known := 0
		for known < len(r.IDs) && seen[r.IDs[known]] {
			known++
		}
		for _, id := range r.IDs[known:] {
			seen[id] = true
		}
		prompt := tr.PromptTokens(i)
		work += hardware.Prefill(min(known*tr.TokensPerID, prompt), prompt) + float64(r.Output)*(hardware.Decode(1, prompt)-hardware.Pass)
	}
	paced, err := tr.AtRate(load * float64(engines*len(tr.Requests)) / work)
	return namedTrace{fmt.Sprintf("%s at %.3g%% load", w.Name, 100*load), paced}, err
}

// agents generates tasks that each start eight agents at once. All share a system prompt of
// 12,000 tokens, and those of one task share 2,000 more. An agent adds 200 to 2,200 tokens
// in each of its turns.
func agents(requests int) *trace.Trace {
	const (
		tokensPerID = 20
		perTask     = 8
		taskGap     = 10 * time.Second // mean
		tokenTime   = 20 * time.Millisecond
	)
	rnd, next := rand.New(rand.NewPCG(1, 1)), uint32(0)
	extend := func(ids []uint32, blocks int) []uint32 {
		ids = slices.Clip(ids)
		for range blocks {
			ids = append(ids, next)
			next++
		}
		return ids
	}
	tr, system := &trace.Trace{TokensPerID: tokensPerID}, extend(nil, 12000/tokensPerID)
	// The surplus keeps the rate steady up to the cut.
	for start, session := time.Duration(0), uint32(0); len(tr.Requests) < requests+1000; {
		task := extend(system, 2000/tokensPerID)
		for range perTask {
			ids, at := task, start
			for turn := range 4 + rnd.Uint32N(9) {
				ids = extend(ids, (200+rnd.IntN(2000))/tokensPerID)
				output := 50 + rnd.Uint32N(300)
				tr.Requests = append(tr.Requests, trace.Request{
					Time: at, Session: session, Turn: turn, Input: uint32(len(ids) * tokensPerID), Output: output, IDs: ids,
				})
				at += time.Duration(output)*tokenTime + time.Second + time.Duration(rnd.Int64N(4000))*time.Millisecond
			}
			session++
		}
		start += time.Duration(rnd.ExpFloat64() * float64(taskGap))
	}
	slices.SortStableFunc(tr.Requests, func(a, b trace.Request) int { return cmp.Compare(a.Time, b.Time) })
	return tr.Head(requests)
}
