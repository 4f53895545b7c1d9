package goodput

import (
	"math"
	"slices"
	"sort"
	"time"

	"github.com/kvcluster/kvcluster/router/routing/policy"
	"github.com/kvcluster/kvcluster/router/routing/scheduler"
)

const (
	// A pull takes pullDelay seconds, and pullShare of the prefill of a prompt's first token for each of its tokens, as
	// llm-d has measured over TCP and RDMA. The delay is that of its fleet with RDMA under load.
	pullDelay = 0.2
	pullShare = 0.5
	// hostTierFactor is the size of a built-in workload's host tier, as a multiple of the device's cache.
	hostTierFactor = 10
	// probeInterval is the default of --probe-interval.
	probeInterval = 2 * time.Second
)

// WithPulls gives the workload's engines host tiers that publish events, and from which the engines can pull.
func (w Workload) WithPulls() Workload {
	w.Pulls = true
	if w.HostTokens == 0 {
		w.HostTokens = hostTierFactor * w.Fleet[0].KVTokens
	}
	return w
}

// Resize is the share of a fleet that serves before and after the middle session. Engines then join empty, or are drained
// and keep their caches. The load stays as it is. The zero value keeps the whole fleet.
type Resize struct{ From, To float64 }

// Only the requests of resizeWindow after a resize count, because a mean over the whole run would hide the change. Those
// that have not ended after as long again are late.
const resizeWindow = 2 * time.Minute

// serving returns how many of the first engines take requests.
func (s *simulation) serving() int {
	if s.resize == (Resize{}) {
		return len(s.engines)
	}
	share := s.resize.From
	if s.begun > len(s.sessions)/2 {
		share = s.resize.To
	}
	return max(int(math.Round(share*float64(len(s.engines)))), 1)
}

// resizeTime returns when the middle session begins.
func (s *simulation) resizeTime() time.Duration {
	return seconds(s.sessions[len(s.sessions)/2].at / s.load)
}

// counts reports whether a request that arrives now is counted.
func (s *simulation) counts(now time.Duration) bool {
	if s.resize == (Resize{}) {
		return s.arrived >= len(s.requests)/warmupDivisor
	}
	return now >= s.resizeTime() && now < s.resizeTime()+resizeWindow
}

// runResize plays a begun simulation until after its resize, and returns the share of timely requests.
func (s *simulation) runResize() float64 {
	s.runUntil(s.resizeTime() + 2*resizeWindow)
	counted := 0
	late := s.late
	for _, f := range s.flights {
		if !f.counted {
			continue
		}
		counted++
		if f.stage < answered {
			late++
		}
	}
	return 1 - float64(late)/float64(counted) // the middle session's first request counts
}

// inHost returns the leading tokens of a request that the engine's host tier holds and announces.
func (e *engine) inHost(r *request) int32 {
	if !e.s.pulls {
		return 0
	}
	hit, _ := e.host.match(r.path)
	return hit * blockTokens
}

// pull is a request's prefix on its way from a source to the device.
type pull struct {
	id     int
	tokens int
}

// arriving returns the leading tokens of a request that the engine is pulling for others. As in vLLM, the request waits
// for those instead of computing or pulling them again.
func (e *engine) arriving(id int) (tokens int) {
	for _, p := range e.pulls {
		tokens = max(tokens, min(p.tokens, int(sharedTokens(&e.s.requests[p.id], &e.s.requests[id]))))
	}
	return tokens
}

// pullFor begins the pull of an admitted request that has some tokens already. It returns the tokens that arrive for
// other requests, and those of its own pull.
func (e *engine) pullFor(id, held int) (awaited, pulled int) {
	f := &e.s.flights[id]
	f.pullTime = 0
	if awaited = max(e.arriving(id)-held, 0); awaited > 0 {
		f.pullTime = time.Microsecond.Seconds() // enough for a turn behind the other pulls
	}
	if f.source != nil {
		pulled = max(int(f.source.inHost(&e.s.requests[id]))-held-awaited, 0)
	}
	if pulled > 0 {
		f.pullTime = pullDelay + pullShare*e.token*float64(pulled)
		e.pulls = append(e.pulls, pull{id, held + awaited + pulled})
	}
	return awaited, pulled
}

// storeInHost ends a request's pull, and stores its prompt in the host tier. A pulled prefix of a hybrid model keeps the
// checkpoint at which it ends.
func (e *engine) storeInHost(id int) {
	path := e.s.requests[id].path
	if i := slices.IndexFunc(e.pulls, func(p pull) bool { return p.id == id }); i >= 0 {
		blocks := int32(e.pulls[i].tokens / blockTokens)
		e.host.writeThrough(path[:sort.Search(len(path), func(n int) bool { return path[n].to > blocks })])
		e.pulls = slices.Delete(e.pulls, i, i+1)
	}
	e.host.writeThrough(path)
}

// Pulling implements enginemodel.PullHost.
func (e *engine) Pulling(sequence int) (seconds float64) {
	return e.s.flights[sequence/maxSamples].pullTime
}

// newPartners returns the sources of an engine at a replica. As in package scheduler, they are its neighbors on a ring.
func (r *replica) newPartners(engine int) (partners []policy.Partner) {
	n := len(r.loads)
	for distance := 1; distance < n; distance++ {
		if other := (engine + distance) % n; min(distance, n-distance) <= scheduler.PartnersPerSide {
			partners = append(partners, policy.Partner{Index: int32(other), Load: &r.loads[other], Pair: policy.NewPair(probeInterval)})
		}
	}
	return partners
}

// introduce connects the engines that have joined since the last call with their partners.
func (r *replica) introduce(now time.Duration, engines int) {
	if engines <= r.introduced {
		return
	}
	r.introduced = engines
	for _, partners := range r.partners[:engines] {
		for _, p := range partners {
			if int(p.Index) < engines {
				p.Pair.Connect(now)
			}
		}
	}
}

// creditPeers credits the listed candidates with what they could pull.
func (r *replicas) creditPeers(now time.Duration, t *ticket) {
	t.replica.introduce(now, len(r.candidates))
	r.holdings.Read(func(dst []policy.Holding) []policy.Holding {
		dst = dst[:0]
		for _, s := range t.scores {
			dst = append(dst, policy.Holding{Longest: max(s.reusable, s.host), Host: s.host})
		}
		return append(dst, make([]policy.Holding, len(t.replica.loads)-len(dst))...) // dead engines have no score
	})
	t.replica.CreditPeers(r.candidates, func(i int) policy.Offer { return r.offer(now, t, i) })
}

func (r *replicas) offer(now time.Duration, t *ticket, engine int) policy.Offer {
	partners := t.replica.partners[engine]
	return r.holdings.BestOffer(now, int32(engine), partners, func(j int) bool { return int(partners[j].Index) < len(r.s.engines) })
}

// nameSource gives a booked request its source, if the policy wants one.
func (r *replicas) nameSource(now time.Duration, t *ticket, c *policy.Candidate, engine int) {
	t.replica.TakeOffer(now, t.prompt, c, &t.booking, r.offer(now, t, engine))
	if pull := t.booking.Pull; pull != nil {
		pull.Send(now)
		r.s.flights[t.id].source = r.s.engines[t.replica.partners[engine][pull.Partner].Index]
	}
}
