package routebench

import (
	"time"

	"github.com/kvcluster/kvcluster/chaos/mock/mockengine"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/router/routing/policy"
)

// A decider is one replica of an in-process policy. It chooses the engine at a trace time.
// progress, unless nil, is called at the request's first token and at its last.
type decider func(now time.Duration, tokens []uint32, output int) (engine int, progress func(mockengine.Progress))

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
	return func(time.Duration, []uint32, int) (int, func(mockengine.Progress)) {
		next++
		return next % engines, nil
	}
}

// trueCaches knows every cache exactly. inFlight is the work of all replicas, by engine.
func trueCaches(engines []*mockengine.Server, inFlight []policy.Work) decider {
	var ledger policy.Ledger
	loads, peers := make([]policy.Load, len(engines)), make([]policy.Work, len(engines))
	readPeers := func(now time.Duration, e int) {
		peers[e] = inFlight[e].Minus(loads[e].Work())
		ledger.SetPeers(now, &loads[e], peers[e])
	}
	return func(now time.Duration, tokens []uint32, output int) (int, func(mockengine.Progress)) {
		keys := blockhash.AppendSequence(nil, blockhash.AppendTokens(nil, tokens[:max(len(tokens)-1, 0)], blockSize, blockhash.Seed))
		candidates := make([]policy.Candidate, len(engines))
		for e, engine := range engines {
			readPeers(now, e)
			candidates[e] = policy.Candidate{Load: &loads[e], Cached: engine.Cached(keys)}
		}
		prompt := policy.NewPrompt(tokens, blockhash.Seed)
		prompt.Streamed, prompt.MaxOutput = true, output
		booking := ledger.Book(now, prompt, candidates)
		e := booking.Index
		inFlight[e] = peers[e].Plus(loads[e].Work())
		return e, func(p mockengine.Progress) {
			readPeers(now+p.Elapsed, e)
			if p.Done {
				ledger.Complete(now+p.Elapsed, booking, output)
			} else {
				ledger.FirstToken(now+p.Elapsed, &booking)
			}
			inFlight[e] = peers[e].Plus(loads[e].Work())
		}
	}
}
