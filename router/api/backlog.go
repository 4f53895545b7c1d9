package api

import (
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
}

// Age returns AgeMs, rounded to a tenth of a second.
func (b Backlog) Age() time.Duration {
	return (time.Duration(b.AgeMs) * time.Millisecond).Round(100 * time.Millisecond)
}

// backlogs adds one problem for each node that is behind.
func (d *diagnosis) backlogs(all []Backlog) {
	nodes := map[string]Backlog{}
	for _, b := range all {
		sum := nodes[b.Node]
		nodes[b.Node] = Backlog{AgeMs: max(sum.AgeMs, b.AgeMs), Streams: sum.Streams + b.Streams}
	}
	for _, name := range slices.Sorted(maps.Keys(nodes)) {
		b, streams := nodes[name], ""
		if b.Streams > 0 {
			streams = " on " + count(b.Streams, "stream")
		}
		d.add("behind", Critical, "%s is up to %v behind%s, so responses are partial; if this lasts, give it more CPU, --loops and --lanes, or add nodes",
			name, b.Age(), streams)
	}
}
