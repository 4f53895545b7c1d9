package diagnose

import (
	"sync"
	"unsafe"

	"github.com/kvcluster/kvcluster/indexer/ingest"
	"github.com/kvcluster/kvcluster/indexer/metric"
)

// SourceCounters are the counters of one source since this node opened it.
type SourceCounters struct {
	Messages, Bytes uint64 // live messages and their payload bytes
	Malformed       uint64 // messages whose ZeroMQ frames do not form a batch
	Undecodable     uint64 // batches that could not be decoded at all
	Trailing        uint64 // batches followed by extra bytes
	Duplicates      uint64 // batches already applied
	NoRank          uint64 // batches that cannot be attributed to a rank
	OtherTopic      uint64 // messages with another topic than the source's
	OtherHost       uint64 // pushed messages from another host than the worker's
	Conflicts       uint64 // messages dropped because two publishers share a name
	Gaps            uint64 // forward jumps of the sequence
	Overflow        uint64 // batches dropped from a full backlog, to be replayed

	Replays         uint64                         // requests sent
	ReplayedBatches uint64                         // batches applied from replays
	ReplayFailed    [ingest.FailureTooLarge]uint64 // by ingest.ReplayFailure
	ReplayOversized uint64                         // replays that ended at a batch above Config.MaxMessage
	Probes          uint64                         // the subset of Replays that probed an idle engine or checked a failed endpoint
	ProbesSilent    uint64                         // probes without a response

	Connects, Disconnects uint64
	Restarts              uint64 // the engine restarted, or its continuity could not be proved
	Losses                uint64 // batches of the same engine run were lost irrecoverably
	Refills               uint64 // the stream started over because older batches became available
}

// Totals accumulates the counters of every source and rank that a node has ingested. Sources add their
// increments, so the sums do not fall when a worker is unregistered or reassigned. The mutex guards both fields.
type Totals struct {
	sync.Mutex
	Sources SourceCounters
	Ranks   ingest.RankCounters
}

// AddGrowth adds now minus before to sum, field by field. Both types of counters consist only of uint64 values
// (TestCountersAreWords), so AddGrowth treats them as arrays, and cannot omit a new counter.
func AddGrowth[T SourceCounters | ingest.RankCounters](sum, before, now *T) {
	words := func(c *T) []uint64 { return unsafe.Slice((*uint64)(unsafe.Pointer(c)), unsafe.Sizeof(*c)/8) }
	to := words(sum)
	from := words(before)
	for i, n := range words(now) {
		to[i] += n - from[i]
	}
}

// Collect exports the totals, and the number of batches with a skewed timestamp.
func (t *Totals) Collect(out metric.Sink, skewed uint64) {
	t.Lock()
	s := t.Sources
	r := t.Ranks
	t.Unlock()
	out.Counter("kvcluster_ingest_messages_total", "Live messages received from engines.", s.Messages)
	out.Counter("kvcluster_ingest_bytes_total", "Payload bytes received from engines.", s.Bytes)
	for reason, n := range map[string]uint64{
		"malformed":    s.Malformed,
		"undecodable":  s.Undecodable,
		"duplicate":    s.Duplicates,
		"no_rank":      s.NoRank,
		"other_topic":  s.OtherTopic,
		"other_host":   s.OtherHost,
		"conflict":     s.Conflicts,
		"backlog_full": s.Overflow,
		"no_slot":      r.DroppedWait,
	} {
		out.Counter("kvcluster_ingest_dropped_messages_total", "Engine messages that were not applied.", n, "reason", reason)
	}
	out.Counter("kvcluster_ingest_trailing_data_total", "Batches followed by extra bytes.", s.Trailing)
	out.Counter("kvcluster_ingest_gaps_total", "Sequence gaps.", s.Gaps)
	out.Counter("kvcluster_ingest_replays_total", "Replay requests, probes included.", s.Replays)
	out.Counter("kvcluster_ingest_replayed_batches_total", "Batches applied from replays.", s.ReplayedBatches)
	for reason, n := range append(s.ReplayFailed[:], s.ReplayOversized) {
		out.Counter("kvcluster_ingest_replay_failures_total", "Replays that did not recover the requested batches.",
			n, "reason", ingest.ReplayFailure(reason).String())
	}
	out.Counter("kvcluster_ingest_probes_total", "Replay requests sent to idle engines or for older batches.", s.Probes)
	out.Counter("kvcluster_ingest_probe_timeouts_total", "Probes without a response.", s.ProbesSilent)
	out.Counter("kvcluster_ingest_connects_total", "Connections to engines established.", s.Connects)
	out.Counter("kvcluster_ingest_disconnects_total", "Connections to engines lost.", s.Disconnects)
	for reason, n := range map[string]uint64{"restart": s.Restarts, "loss": s.Losses, "backfill": s.Refills} {
		out.Counter("kvcluster_ingest_stream_resets_total", "Times a stream lost its continuity.", n, "reason", reason)
	}
	for cause, n := range r.Clears {
		out.Counter("kvcluster_ingest_rank_clears_total", "Times a rank's blocks were cleared.", n, "cause", ingest.ClearCause(cause).String())
	}
	out.Counter("kvcluster_ingest_rank_losses_total", "Times a rank was cleared or marked degraded because events were lost.", r.Degraded)
	out.Counter("kvcluster_ingest_stored_blocks_total", "Blocks added to the index.", r.Stored)
	out.Counter("kvcluster_ingest_shed_blocks_total", "Blocks dropped to stay within a memory limit.", r.Shed)
	out.Counter("kvcluster_ingest_clock_skew_batches_total", "Batches with a timestamp ahead of this node's clock.", skewed)
}
