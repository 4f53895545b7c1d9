package receive

import (
	"sync/atomic"

	"github.com/kvcluster/kvcluster/cluster/internal/transfer"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/metric"
)

// Reasons for ignoring a message. They index ignoredReasons and counters.ignored.
const (
	ignoredClosed = iota
	ignoredIncarnation
	ignoredEpoch
	ignoredReopen
	ignoredMalformed
	numIgnored
)

var ignoredReasons = [numIgnored]string{"closed", "life", "tenure", "reopen", "malformed"}

var ignoredFor = [...]int{transfer.RefusedIncarnation: ignoredIncarnation, transfer.RefusedEpoch: ignoredEpoch}

// counters are the atomic totals behind Stats. changes counts begun resyncs and ended sessions, for Changes.
type counters struct {
	frames, bytes, resyncs, dumps, dumpBytes, faults atomic.Uint64
	swept, changes                                   atomic.Uint64
	ignored                                          [numIgnored]atomic.Uint64
}

// Stats reports an owner's current state and cumulative counters.
type Stats struct {
	Sessions int
	Replicas int // replicas that are in sync or in a resync
	Open     int // replicas that are in sync
	Readable int // in sync, and carried by this node or a current session

	Bytes     uint64 // payload bytes received
	Frames    uint64 // frames from sessions that were written to the index
	Resyncs   uint64 // completed resyncs
	Dumps     uint64
	DumpBytes uint64
	DumpsKept int    // dumps currently retained or awaited
	Faults    uint64 // frames that the index rejected
	Swept     uint64 // leftover replicas that Sweep freed
	// Ignored counts the messages that were not applied, by reason:
	//
	//	"closed"     the replica is out of sync or has another carrier
	//	"life"       the incarnation is not the slot's current one
	//	"tenure"     a higher epoch is known
	//	"reopen"     an Open for a replica that has had content
	//	"malformed"  the message is invalid
	Ignored map[string]uint64
}

// Stats scans all replicas, which takes a few milliseconds per million.
func (o *Owner) Stats() Stats {
	s := Stats{
		Bytes: o.count.bytes.Load(), Frames: o.count.frames.Load(), Resyncs: o.count.resyncs.Load(),
		Dumps: o.count.dumps.Load(), DumpBytes: o.count.dumpBytes.Load(), Faults: o.count.faults.Load(), Swept: o.count.swept.Load(),
		Ignored: make(map[string]uint64, numIgnored),
	}
	for i, name := range ignoredReasons {
		s.Ignored[name] = o.count.ignored[i].Load()
	}
	o.mu.Lock()
	s.Sessions = len(o.mu.peers)
	o.mu.Unlock()
	s.DumpsKept = o.dumps.len()
	check := o.newReadCheck(^uint64(0), ^uint64(0))
	for _, chunk := range o.table.chunks(func(indexer.PartitionID) bool { return true }) {
		for i := range chunk {
			switch st := chunk[i].state.Load(); phase(st) {
			case open:
				s.Open++
				if check.knownCurrent(st) || check.current(carrierOf(st)) {
					s.Readable++
				}
				fallthrough
			case resyncing, resynced:
				s.Replicas++
			}
		}
	}
	return s
}

// CollectMetrics implements metric.Source.
func (o *Owner) CollectMetrics(out metric.Sink) {
	s := o.Stats()
	out.Gauge("kvcluster_owner_sessions", "Sessions from ingest nodes.", float64(s.Sessions))
	for state, n := range map[string]int{"readable": s.Readable, "disconnected": s.Open - s.Readable, "resyncing": s.Replicas - s.Open} {
		out.Gauge("kvcluster_owner_replicas", "Replicas on this node, one per slot and partition.", float64(n), "state", state)
	}
	out.Counter("kvcluster_owner_received_bytes_total", "Payload bytes received from ingest nodes.", s.Bytes)
	out.Counter("kvcluster_owner_frames_total", "Received frames written to the index.", s.Frames)
	out.Counter("kvcluster_owner_resyncs_total", "Resyncs received completely.", s.Resyncs)
	out.Counter("kvcluster_owner_dumps_total", "Dumps made of this node's replicas.", s.Dumps)
	out.Counter("kvcluster_owner_dump_bytes_total", "Bytes of the dumps made of this node's replicas.", s.DumpBytes)
	out.Gauge("kvcluster_owner_retained_dumps", "Dumps held in memory.", float64(s.DumpsKept))
	out.Counter("kvcluster_owner_faults_total", "Frames that the index rejected.", s.Faults)
	out.Counter("kvcluster_owner_leftovers_freed_total", "Replicas that this node freed itself because it no longer owns them.", s.Swept)
	for reason, n := range s.Ignored {
		out.Counter("kvcluster_owner_ignored_messages_total", "Replication messages that were not applied.", n, "reason", reason)
	}
}
