package receive

import (
	"sync/atomic"

	"github.com/kvcluster/kvcluster/cluster/internal/transfer"
	"github.com/kvcluster/kvcluster/indexer"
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
