package limited

import (
	"context"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/router/api"
)

// RouterTimeout is the routers' default timeout for one attempt. A query may take twice that.
const RouterTimeout = 250 * time.Millisecond

// maxDemandInFlight bounds the memory and sockets of the load. Further queries count as failed.
const maxDemandInFlight = 6000

// A Client asks for the scores of all workers, and returns that of one. It is safe for concurrent use.
type Client func(ctx context.Context, tokens []uint32, worker api.ID) (Reply, error)

// Reply is what a Client has received.
type Reply struct {
	Scored, Marked bool
	Score          int // in tokens, or unknownScore
}

const unknownScore = -1

// Demand counts the queries of Load.Demand by their result.
type Demand struct {
	Complete, Marked int
	Unscored         int // the client got a response without scores
	Failed           int
	Late             int // of all, those that took RouterTimeout or more
	// LastIncomplete is when the latest query ended that was not complete.
	LastIncomplete time.Time `json:",omitzero"`
}

// Total returns the number of queries.
func (d Demand) Total() int { return d.Complete + d.Marked + d.Unscored + d.Failed }

// Share returns a count over the total.
func (d Demand) Share(count int) float64 { return float64(count) / float64(max(1, d.Total())) }

// Demand returns the sum over the samples.
func (t Timeline) Demand() (sum Demand) {
	for _, s := range t {
		sum.Complete += s.Demand.Complete
		sum.Marked += s.Demand.Marked
		sum.Unscored += s.Demand.Unscored
		sum.Failed += s.Demand.Failed
		sum.Late += s.Demand.Late
	}
	return sum
}

// beginQuery asks for the latest prompt of some worker. The caller holds traffic.mu.
func (c *Cluster) beginQuery() {
	t := c.traffic
	if t.demandInFlight == maxDemandInFlight {
		t.demand.Failed++
		return
	}
	worker := t.random.IntN(c.Workers)
	if p, ok := t.fleet.Probe(worker, time.Now().Add(-t.load.Bound), 0); ok {
		t.demandInFlight++
		go c.query(t.load.Client, pacedfleet.ID(worker), p)
	}
}

func (c *Cluster) query(ask Client, worker api.ID, p pacedfleet.Probe) {
	began := time.Now()
	reply, err := ask(c.ctx, p.Tokens, worker)
	ended := time.Now()

	t := c.traffic
	t.mu.Lock()
	defer t.mu.Unlock()
	t.demandInFlight--
	if ended.Sub(began) >= RouterTimeout {
		t.demand.Late++
	}
	switch {
	case err != nil:
		t.demand.Failed++
		if t.scores.Example == "" {
			t.scores.explain("%v", err)
		}
	case !reply.Scored:
		t.demand.Unscored++
	case reply.Marked:
		t.demand.Marked++
	case reply.Score != unknownScore && t.fleet.Compare(p, reply.Score) != 0:
		t.scores.explain("worker %s scores %d unmarked", worker, reply.Score)
		t.scores.WrongUnmarked++
	default:
		t.demand.Complete++
		return
	}
	t.demand.LastIncomplete = ended
}
