package api

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
)

// These phrases are part of the entries of "missing" that a Backlog causes.
const (
	IngestBehind  = "its ingest node is behind"
	ReplicaBehind = "a replica's node is behind"
)

// IsBacklog reports whether an entry of "missing" is caused by a Backlog.
func IsBacklog(missing string) bool {
	return strings.Contains(missing, ": "+IngestBehind+" (") || strings.Contains(missing, ": "+ReplicaBehind+" (")
}

// Backlog describes engine events that a node has not applied within the staleness bound.
type Backlog struct {
	Node  string `json:"node"`
	AgeMs uint64 `json:"age_ms"` // upper bound for the oldest event
	// Replicas is set if the events come from other ingest nodes.
	Replicas bool `json:"replicas,omitempty"`
	// Streams counts the late streams of one model and routing group, and Instance is furthest behind.
	// Both are empty if any stream may be late.
	Streams  int    `json:"streams,omitempty"`
	Instance string `json:"instance_id,omitempty"`
	// Cause is the likely bottleneck: "cpu" or "network".
	Cause string `json:"cause,omitempty"`
	// Paused counts the streams that the node does not read, so that its others stay current.
	Paused int `json:"paused,omitempty"`
}

// Age returns AgeMs, rounded to a tenth of a second.
func (b Backlog) Age() time.Duration {
	return (time.Duration(b.AgeMs) * time.Millisecond).Round(100 * time.Millisecond)
}

// backlogs adds one problem for each node that is behind.
func (d *diagnosis) backlogs(all []Backlog, members []Member) {
	nodes := map[string]Backlog{}
	for _, b := range all {
		sum := nodes[b.Node]
		if b.AgeMs >= sum.AgeMs {
			sum.AgeMs = b.AgeMs
			sum.Cause = b.Cause
			sum.Instance = b.Instance
		}
		sum.Streams += b.Streams
		sum.Paused += b.Paused
		nodes[b.Node] = sum
	}
	grow := moreNodesHelp(members, func(m Member) bool {
		_, behind := nodes[m.Name]
		return behind || m.Load.nearlyFull()
	})
	for _, name := range slices.Sorted(maps.Keys(nodes)) {
		b := nodes[name]
		streams := ""
		if b.Streams > 0 {
			streams = " on " + count(b.Streams, "stream")
		}
		if b.Paused > 0 {
			streams += fmt.Sprintf(" (%d paused)", b.Paused)
		}
		d.addForNode("behind", Critical, "%s is up to %v behind%s, so responses are partial; %s", name, b.Age(), streams, b.remedy(grow))
	}
}

func (b Backlog) remedy(moreNodes bool) string {
	switch {
	case b.Cause == "network" && moreNodes:
		return "events wait in the network: if this lasts, add nodes or bandwidth"
	case b.Cause == "network":
		return "events wait in the network, and the other nodes keep up: check this node's card and its paths to the engines"
	case moreNodes:
		return "if this lasts, give it more CPU, --loops and --lanes, or add nodes"
	}
	return "the other nodes keep up: check this node's CPU, --loops and --lanes"
}
