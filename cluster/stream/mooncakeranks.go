package stream

import (
	"net/url"
	"time"

	"github.com/kvcluster/kvcluster/indexer/ingest/pool"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// rankPoll asks each incarnation of a pool's engines how many ranks it has. The pool's ingest node sends these
// requests itself, because other nodes may ingest the engines' streams.
type rankPoll struct {
	loop    *loop
	engines map[uint64]*polledEngine // by incarnation; at most pool.MaxSamples, which stand for a larger fleet
}

// polledEngine is the state of the requests to one incarnation of an engine.
type polledEngine struct {
	server    *url.URL
	responded bool
	ranks     pool.Ranks    // zero unless the engine has stated them
	busy      bool          // a request is in flight
	retryAt   time.Time     // the earliest time of the next request
	delay     time.Duration // before the latest retry; 0 = no request has failed
}

// follow selects the engines to ask: those that run, may use the pool, and have an HTTP server of their own.
func (p *rankPoll) follow(view *catalog.View, own catalog.Registration) {
	previous := p.engines
	p.engines = map[uint64]*polledEngine{}
	for _, w := range view.Workers() {
		r := &w.Ranks[0] // the data-parallel ranks of a worker are alike
		usesPool := r.Group == own.Group && !r.IsPool() && (r.Pool == "" || r.Pool == own.Worker)
		if !usesPool || r.Condition == catalog.Dead || len(p.engines) == pool.MaxSamples {
			continue
		}
		if e := previous[r.Incarnation]; e != nil {
			p.engines[r.Incarnation] = e
		} else if server := p.loop.engineServer(r.ServingURL, r.Endpoint); server != nil {
			p.engines[r.Incarnation] = &polledEngine{server: server}
		}
	}
}

// tick sends the requests that are due. While the pool's blocks lack parts, it also asks the engines to confirm the
// ranks that they have stated. An engine that restarts before its first event keeps its incarnation, but may return
// with fewer ranks.
func (p *rankPoll) tick(now time.Time, partsLacking bool) {
	for _, e := range p.engines {
		wanted := !e.responded || partsLacking && e.ranks != pool.Ranks{}
		if wanted && !e.busy && !now.Before(e.retryAt) {
			p.ask(e)
		}
	}
}

func (p *rankPoll) ask(e *polledEngine) {
	l := p.loop
	e.busy = true
	go func() {
		facts, err := l.cfg.Inspector.Inspect(e.server, 0)
		l.tl.Post(func() {
			e.busy = false
			if err != nil { // the engine may still be loading
				e.delay = min(max(2*e.delay, l.cfg.RetryMin), l.cfg.RetryMax)
				e.retryAt = l.tl.Now().Add(e.delay)
				return
			}
			e.responded = true
			e.retryAt = l.tl.Now().Add(l.cfg.RetryMax)
			e.ranks = pool.Ranks{Tensor: facts.TensorRanks, Stages: facts.Stages}
		})
	}()
}

// fewest returns the lowest numbers of ranks that the engines state, or zero if no engine has stated any. A block that
// lacks one of these ranks is useless to every engine. If the engines differ, their blocks decide about further ranks.
func (p *rankPoll) fewest() (fewest pool.Ranks) {
	for _, e := range p.engines {
		switch {
		case e.ranks == pool.Ranks{}:
		case fewest == pool.Ranks{}:
			fewest = e.ranks
		default:
			fewest.Tensor = min(fewest.Tensor, e.ranks.Tensor)
			fewest.Stages = min(fewest.Stages, e.ranks.Stages)
		}
	}
	return fewest
}

// awaitsFirstResponse reports whether no engine has stated its ranks yet, and a first request may still change that.
func (p *rankPoll) awaitsFirstResponse() bool {
	waiting := false
	for _, e := range p.engines {
		waiting = waiting || !e.responded && e.delay == 0
	}
	return waiting && p.fewest() == pool.Ranks{}
}
