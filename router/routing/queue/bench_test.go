package queue

import (
	"fmt"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/router/routing/policy"
)

// listingHost lists all engines as cheaply as a router does.
type listingHost struct {
	*job
	all  []int
	list []policy.Candidate // shared by all requests
}

func (h listingHost) Candidates(time.Duration) []policy.Candidate {
	for i := range h.list {
		h.list[i] = policy.Candidate{Load: &h.router.loads[i], ID: uint64(i+1) * 0x9e3779b97f4a7c15}
	}
	for i, tokens := range h.cached {
		h.list[i].Cached = tokens
	}
	h.engines = h.all
	return h.list
}

// BenchmarkFullFleet measures a request that passes through a long queue, with the polls meanwhile. Half of the requests
// are cached on one rank, and they belong to a hundred tenants.
func BenchmarkFullFleet(b *testing.B) {
	const waiting, slots = 10_000, 2
	for _, ranks := range []int{50, 10_000} {
		b.Run(fmt.Sprint("ranks=", ranks), func(b *testing.B) {
			g := newRig(1, ranks, engine{slots: slots, token: 10 * time.Microsecond, pass: 20 * time.Millisecond})
			q := g.routers[0]
			host := listingHost{list: make([]policy.Candidate, ranks)}
			for i := range ranks {
				host.all = append(host.all, i)
				// The router knows the slots, so that no flood has to show them.
				q.balancer.SetPeers(g.now, &q.loads[i], policy.Work{Requests: slots + 8})
				for range 2 {
					q.balancer.Gauge(g.now, &q.loads[i], slots, 8)
				}
				q.balancer.SetPeers(g.now, &q.loads[i], policy.Work{})
			}
			loads := q.ranks()
			q.cfg.Ranks = func() []*policy.Load { return loads }
			ended := 0
			add := func() {
				host.job = g.newJob(Terms{Tenant: fmt.Sprint(g.random.IntN(100))}, 8000, 100+g.random.IntN(1800))
				host.Host = host
				host.then = func() { ended++ }
				if g.random.IntN(2) == 0 {
					host.cached = map[int]int{g.random.IntN(ranks): 7900}
				}
				host.add()
			}
			fill := func() {
				for i := 0; i < ranks/10 && q.Len() < waiting; i++ {
					add()
				}
				g.run(step)
			}
			for q.Len() < waiting || g.now < 4*time.Second {
				fill()
			}
			ended = 0
			began := g.now
			for done := 0; b.Loop(); done++ {
				for ended <= done {
					fill()
				}
			}
			b.ReportMetric(float64(ended)/(g.now-began).Seconds(), "requests/s")
			b.ReportMetric(float64(len(q.lanes)), "lanes")
		})
	}
}
