// Package live polls a node over HTTP and displays its state: on a terminal as a table that is redrawn in
// place, elsewhere as one line per period.
//
// Take builds a Snapshot from /status, /workers, /members and /routing. Watch passes consecutive snapshots to a Draw
// function, which derives rates from them. Everything but OnQuitKey runs on the caller's goroutine, without locks.
package live

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

// Snapshot is the state of a node at one moment.
type Snapshot struct {
	At       time.Time
	Node     string
	Ready    bool
	Problems []api.Problem
	Frail    string // the node whose failure the cluster could not recover from, and why; "" = none
	Models   int
	Streams  map[string]int // by state
	Degraded int
	Held     [4]uint64    // blocks by tier, in the order of Tiers
	Distinct uint64       // distinct blocks in this node's index
	Reserved uint64       // bytes of this node's index and translators
	Process  *api.Process // nil if the node does not report it
	Lanes    []api.Lane
	Gaps     uint64 // total over the current streams, like Orphans
	Orphans  uint64
	Lag      time.Duration // largest among the streams
	Workers  []Worker      // by held blocks, most first
	Nodes    []api.Member  // of the cluster, by name
	Cluster  *api.Cluster  // nil for a standalone node
	Routing  *api.Routing  // nil without routers
	Matches  *api.Matches  // nil without recent queries

	Deployments []api.Deployment // of Dynamo
}

// Tiers are the names of the tiers in the order of Held.
var Tiers = [4]string{"device", "host_pinned", "disk", "external"}

// Worker is one rank of a worker.
type Worker struct {
	Instance, Rank, State string
	Held                  uint64
	Node                  string // that ingests it
	Events, Batches       uint64 // since it came to that node
	Lag                   time.Duration
	Remark                string
}

// Take fetches a snapshot from a node.
func Take(ctx context.Context, c *client.Client) (*Snapshot, error) {
	var st api.Status
	if err := c.Get(ctx, "/status", nil, &st); err != nil {
		return nil, err
	}
	var ws []api.Worker
	if err := c.Get(ctx, "/workers", nil, &ws); err != nil {
		return nil, err
	}
	var nodes []api.Member
	if err := c.Get(ctx, "/members", nil, &nodes); err != nil {
		return nil, err
	}
	s := &Snapshot{
		Nodes: nodes, Cluster: st.Cluster, Matches: st.Matches, Deployments: st.Deployments,
		At: time.Now(), Node: st.Node, Ready: st.Ready, Problems: st.Problems, Frail: st.CannotLose, Models: st.Models, Streams: st.Listeners, Degraded: st.Degraded,
		Distinct: st.Index.Distinct, Reserved: st.Index.Reserved + st.Index.Translators, Lanes: st.Index.Lanes, Process: st.Process,
	}
	if st.Routing != nil {
		var err error
		if s.Routing, err = Routing(ctx, c); err != nil {
			return nil, err
		}
	}
	if len(nodes) < 2 { // in a cluster the index holds only a part, so the streams are summed instead
		for i, t := range Tiers {
			s.Held[i] = st.Index.Held[t]
		}
	}
	for _, w := range ws {
		for rank, l := range w.Listeners {
			stats := l.Stats()
			o := Worker{Instance: client.Printable(string(w.Instance)), Rank: rank, State: StreamState(l), Events: stats.Events, Lag: time.Duration(stats.LagUs) * time.Microsecond}
			o.Node = l.Reader
			o.Batches = stats.Batches
			if remarks := Remarks(l); len(remarks) > 0 {
				o.Remark = client.Printable(remarks[0])
			}
			for i, t := range Tiers {
				o.Held += stats.Held[t]
				if len(nodes) > 1 {
					s.Held[i] += stats.Held[t]
				}
			}
			s.Gaps += stats.Gaps
			s.Orphans += stats.Orphans
			s.Lag = max(s.Lag, o.Lag)
			s.Workers = append(s.Workers, o)
		}
	}
	slices.SortFunc(s.Workers, func(a, b Worker) int {
		return cmp.Or(-cmp.Compare(a.Held, b.Held), cmp.Compare(a.Instance, b.Instance), cmp.Compare(a.Rank, b.Rank))
	})
	return s, nil
}
