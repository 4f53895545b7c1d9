package routebench

import (
	"time"

	"github.com/kvcluster/kvcluster/chaos/mockengine"
	"github.com/kvcluster/kvcluster/cmd/internal/routing/policy"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
)

// A decider is one replica of an in-process policy. It chooses the engine at a trace time.
// progress, unless nil, is called at the request's first token and, with done, at its last.
type decider func(now time.Duration, tokens []uint32) (engine int, progress func(done bool))

func newDeciders(p Policy, replicas int, engines []*mockengine.Server) (deciders []decider) {
	if p == RoundRobin { // replicas in lockstep would send runs of requests to one engine
		return []decider{roundRobin(len(engines))}
	}
	inFlight := make([]policy.Work, len(engines))
	for range replicas {
		deciders = append(deciders, trueCaches(engines, inFlight))
	}
	return deciders
}

func roundRobin(engines int) decider {
	next := -1
	return func(time.Duration, []uint32) (int, func(bool)) {
		next++
		return next % engines, nil
	}
}

// trueCaches knows every cache exactly. inFlight is the work of all replicas, by engine.
func trueCaches(engines []*mockengine.Server, inFlight []policy.Work) decider {
	var ledger policy.Ledger
	loads := make([]policy.Load, len(engines))
	return func(now time.Duration, tokens []uint32) (int, func(bool)) {
		keys := blockhash.AppendSequence(nil, blockhash.AppendTokens(nil, tokens[:max(len(tokens)-1, 0)], blockSize, blockhash.Seed))
		candidates := make([]policy.Candidate, len(engines))
		for e, engine := range engines {
			candidates[e] = policy.Candidate{Load: &loads[e], Peers: inFlight[e].Minus(loads[e].Work()), Cached: engine.Cached(keys)}
		}
		prompt := policy.NewPrompt(tokens, blockhash.Seed)
		prompt.Streamed = true
		booking := ledger.Book(now, prompt, candidates)
		e := booking.Index
		inFlight[e] = candidates[e].Peers.Plus(loads[e].Work())
		return e, func(done bool) {
			peers := inFlight[e].Minus(loads[e].Work())
			if ledger.FirstToken(&booking); done {
				ledger.Finish(now, booking) // the caches are exact, so the credit need not outlast the request
			}
			inFlight[e] = peers.Plus(loads[e].Work())
		}
	}
}
