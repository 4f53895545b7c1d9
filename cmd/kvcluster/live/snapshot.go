// Package live polls a node over HTTP and displays its state: on a terminal as a table that is redrawn in
// place, elsewhere as one line per period.
//
// Take builds a Snapshot from /status, /workers, /members and /routing. Watch passes consecutive snapshots to a Draw
// function, which derives rates from them. Misses draws the response of /misses.
// Everything but OnQuitKey runs on the caller's goroutine, without locks.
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
	At         time.Time
	Node       string
	Ready      bool
	Problems   []api.Problem
	CannotLose string // the node whose failure the cluster could not recover from, and why; "" = none
	Models     int
	Streams    map[string]int // by state
	Degraded   int
	Held       [4]uint64    // blocks by tier, in the order of Tiers
	Distinct   uint64       // distinct blocks in this node's index
	Reserved   uint64       // bytes of this node's index and translators
	Process    *api.Process // nil if the node does not report it
	Lanes      []api.Lane
	Gaps       uint64 // total over the current streams, like Orphans
	Orphans    uint64
	Lag        time.Duration // largest among the streams
	Workers    []Worker      // by held blocks, most first
	Nodes      []api.Member  // of the cluster, by name
	Cluster    *api.Cluster  // nil for a standalone node
	Routing    *api.Routing  // nil without routers
	Matches    *api.Matches  // nil without recent queries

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
		At: time.Now(), Node: st.Node, Ready: st.Ready, Problems: st.Problems, CannotLose: st.CannotLose, Models: st.Models, Streams: st.Listeners, Degraded: st.Degraded,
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

// rates holds the increase per second of a stream's counters.
type rates struct{ events, batches float64 }

func (w Worker) key() string { return w.Instance + "/" + w.Rank }

// streamRates returns the rates of the streams that both snapshots know, by Worker.key.
func streamRates(prev, now *Snapshot) map[string]rates {
	if prev == nil {
		return nil
	}
	before := map[string]Worker{}
	for _, w := range prev.Workers {
		before[w.key()] = w
	}
	seconds := now.At.Sub(prev.At).Seconds()
	all := map[string]rates{}
	for _, w := range now.Workers {
		b, listed := before[w.key()]
		if !listed || b.State == unknown {
			continue
		}
		if w.Node != b.Node || w.Events < b.Events || w.Batches < b.Batches { // its counters have begun anew
			b = Worker{}
		}
		all[w.key()] = rates{float64(w.Events-b.Events) / seconds, float64(w.Batches-b.Batches) / seconds}
	}
	return all
}

// totalRates sums the streams' rates. The sum of their counters would fall when one moves or leaves.
func totalRates(prev, now *Snapshot) (total rates) {
	for _, r := range streamRates(prev, now) {
		total.events += r.events
		total.batches += r.batches
	}
	return total
}

// Report is a snapshot as one JSON object, with rates since an earlier snapshot.
type Report struct {
	Time       time.Time      `json:"time"`
	Node       string         `json:"node"` // the queried node
	Ready      bool           `json:"ready"`
	Problems   []string       `json:"problems"`
	CannotLose string         `json:"cannot_lose"`
	Members    int            `json:"members"`
	Alive      int            `json:"alive"`
	Streams    map[string]int `json:"streams"` // by state
	Events     float64        `json:"events_per_second"`
	Batches    float64        `json:"batches_per_second"`
	Held       uint64         `json:"held_blocks"`
	Lag        float64        `json:"lag_seconds"` // the largest of all streams
	Gaps       uint64         `json:"gaps"`
	Orphans    uint64         `json:"orphan_blocks"`
	Degraded   int            `json:"degraded_streams"`
	IndexSize  uint64         `json:"index_bytes"` // of the queried node
	Process    *api.Process   `json:"process,omitempty"`
	Cluster    *api.Cluster   `json:"cluster,omitempty"`
	Routing    *api.Routing   `json:"routing,omitempty"` // without history
	Matches    *api.Matches   `json:"matches,omitempty"`

	Deployments []api.Deployment `json:"deployments,omitempty"`
}

// Report returns the machine-readable form of s. Rates are relative to the earlier snapshot prev.
func (s *Snapshot) Report(prev *Snapshot) Report {
	return Report{
		Time: s.At, Node: s.Node, Ready: s.Ready, Problems: s.problems(), CannotLose: s.CannotLose, Members: len(s.Nodes), Alive: s.alive(), Streams: s.Streams,
		Events: totalRates(prev, s).events, Batches: totalRates(prev, s).batches,
		Held: s.held(), Lag: s.Lag.Seconds(), Gaps: s.Gaps, Orphans: s.Orphans, Degraded: s.Degraded, IndexSize: s.Reserved, Process: s.Process, Cluster: s.Cluster,
		Routing: s.Routing, Matches: s.Matches, Deployments: s.Deployments,
	}
}

func (s *Snapshot) alive() (n int) {
	for _, x := range s.Nodes {
		if x.Alive {
			n++
		}
	}
	return n
}
