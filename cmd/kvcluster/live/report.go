package live

import (
	"time"

	"github.com/kvcluster/kvcluster/router/api"
)

// Report is a snapshot as one JSON object, with rates since an earlier snapshot.
type Report struct {
	Time      time.Time      `json:"time"`
	Node      string         `json:"node"` // the queried node
	Ready     bool           `json:"ready"`
	Problems  []string       `json:"problems"`
	Frail     string         `json:"cannot_lose"`
	Members   int            `json:"members"`
	Alive     int            `json:"alive"`
	Streams   map[string]int `json:"streams"` // by state
	Events    float64        `json:"events_per_second"`
	Batches   float64        `json:"batches_per_second"`
	Held      uint64         `json:"held_blocks"`
	Lag       float64        `json:"lag_seconds"` // the largest of all streams
	Gaps      uint64         `json:"gaps"`
	Orphans   uint64         `json:"orphan_blocks"`
	Degraded  int            `json:"degraded_streams"`
	IndexSize uint64         `json:"index_bytes"` // of the queried node
	Process   *api.Process   `json:"process,omitempty"`
	Cluster   *api.Cluster   `json:"cluster,omitempty"`
	Routing   *api.Routing   `json:"routing,omitempty"` // without history
	Matches   *api.Matches   `json:"matches,omitempty"`

	Deployments []api.Deployment `json:"deployments,omitempty"`
}

// Report returns the machine-readable form of s. Rates are relative to the earlier snapshot prev.
func (s *Snapshot) Report(prev *Snapshot) Report {
	return Report{
		Time: s.At, Node: s.Node, Ready: s.Ready, Problems: s.problems(), Frail: s.Frail, Members: len(s.Nodes), Alive: s.alive(), Streams: s.Streams,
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
