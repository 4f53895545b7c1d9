package local

import (
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/admission"
	"github.com/kvcluster/kvcluster/cluster/stream"
)

// Backlog reports that a node has not applied some engine events in time, so scores may be outdated.
type Backlog struct {
	Node string        `msgpack:"Node"`
	Age  time.Duration `msgpack:"Age"` // upper bound on the age of the oldest event
	// Replicas is set if the events are frames from other ingest nodes.
	Replicas bool `msgpack:"Replicas"`
	// Streams is the number of late streams in Group, and Worker is the worker that is furthest behind.
	// If Streams is 0, any group may be affected.
	Streams int    `msgpack:"Streams"`
	Group   uint32 `msgpack:"Group"`
	Worker  string `msgpack:"Instance"`
	// Cause and Paused are those of stream.Behind.
	Cause  stream.Cause `msgpack:"Cause"`
	Paused int          `msgpack:"Paused"`
	// Workers is that of stream.Behind. If it is empty, any worker that Node ingests may be late.
	Workers admission.WorkerSet `msgpack:"Workers,omitempty"`
}

// AppendBacklogs appends the backlogs of the streams that this node ingests.
func (n *Node) AppendBacklogs(dst []Backlog, now time.Time) []Backlog {
	var buffer [4]stream.Behind
	for _, b := range n.Ingest().AppendBehind(buffer[:0], now) {
		dst = append(dst, Backlog{Node: n.cfg.Name, Age: now.Sub(b.Since), Streams: b.Streams, Group: uint32(b.Group), Worker: b.Worker, Cause: b.Cause, Paused: b.Paused, Workers: b.Workers})
	}
	return dst
}
