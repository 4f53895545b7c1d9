package goodput

import (
	"math"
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

// Resize is the share of a fleet that serves at the first and at the last session. Engines join empty, or are drained
// and keep their caches. That happens one by one during the middle three fifths of the sessions, whose rate follows
// the share. The zero value keeps the whole fleet.
type Resize struct{ From, To float64 }

// share returns the share of the fleet that serves when a session begins.
func (r Resize) share(session, sessions int) float64 {
	if r == (Resize{}) {
		return 1
	}
	progress := (warmupDivisor*float64(session)/float64(sessions) - 1) / (warmupDivisor - 2)
	return r.From + (r.To-r.From)*min(max(progress, 0), 1)
}

// serving returns how many of the first engines take requests.
func (s *simulation) serving() int {
	return max(int(math.Round(s.resize.share(s.begun, len(s.sessions))*float64(len(s.engines)))), 1)
}

// inHost returns the leading tokens of a request that the engine's host tier holds and announces.
func (e *engine) inHost(r *request) int32 {
	if !e.s.pulls {
		return 0
	}
	hit, _ := e.host.match(r.path)
	return hit * blockTokens
}

// Pulling implements enginemodel.PullHost.
func (e *engine) Pulling(id int) (seconds float64) {
	if tokens := e.s.flights[id/maxSamples].pulled; tokens > 0 {
		return pullDelay + pullShare*e.token*float64(tokens)
	}
	return 0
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
