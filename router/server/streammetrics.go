package server

import (
	"cmp"
	"context"
	"slices"

	"github.com/kvcluster/kvcluster/router/server/internal/query"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// streamLabels uses instance_id because Prometheus reserves the label "instance" for the scraped node.
var streamLabels = []string{"instance_id", "dp_rank", "model", "routing_group"}

func streamDesc(name, help string, more ...string) *metricFamily {
	return desc("kvcluster_stream_"+name, help, append(streamLabels[:len(streamLabels):len(streamLabels)], more...)...)
}

var (
	descAge          = streamDesc("last_event_age_seconds", "Time since the last batch of the rank; if there was none, since the current ingest node opened the stream.")
	descBatches      = streamDesc("batches_total", "Batches of the rank.")
	descEvents       = streamDesc("events_total", "Events of the rank.")
	descGaps         = streamDesc("sequence_gaps_total", "Gaps in the sequence.")
	descLosses       = streamDesc("losses_total", "Times that batches were missing and did not come back by replay.")
	descReplays      = streamDesc("replays_total", "Replays asked for.")
	descIncarnations = streamDesc("lives_total", "Incarnations of the rank; a restart or unrecovered loss starts a new one.")
	descInherited    = streamDesc("inherited_blocks_total", "Blocks inherited from the previous ingest node.", "kind")
	descCatchUp      = streamDesc("filling", "1 while the rank catches up after reassignment; responses are partial meanwhile.")
	descBehind       = streamDesc("behind", "1 while the stream is behind its engine; responses that credit the rank are partial meanwhile.")
	descDead         = streamDesc("dead", "1 while the rank is not credited because its engine has been disconnected for too long.")
	descHealed       = streamDesc("healed_blocks_total", "Blocks claimed from proof because their announcement was missed or had no tokens.")
	descUnacked      = streamDesc("unacknowledged_batches", "Batches that not all owners are known to have applied.")
	descRejected     = streamDesc("rejected_events_total", "Events that were not indexed.", "reason")
	descRejBlocks    = streamDesc("rejected_blocks_total", "Blocks in events that were not indexed.", "reason")
	descOrphans      = streamDesc("orphan_blocks", "Blocks that wait for their parent.")
	descOrphBytes    = streamDesc("orphan_bytes", "Memory of blocks that wait for their parent.")
	descOrphLost     = streamDesc("orphan_blocks_lost_total", "Orphan blocks that were dropped because their memory was full.")
	descMismatch     = streamDesc("block_size_mismatches_total", "Stores with another block size than registered.")
	descStreamHeld   = streamDesc("held_blocks", "Blocks held by the rank.", "tier")
	descStreamDeg    = streamDesc("degraded", "1 when lost events did not come back.")
	descStreamLag    = streamDesc("lag_seconds", "Lag of the last batch.")
)

// collectStreams emits the gauges over all streams. Unless Config.NoStreamMetrics is set, it also emits the metrics of
// each stream that this node ingests. Other streams are exported by their own ingest nodes.
func (r *Router) collectStreams(e emitter, self string) {
	survey, _ := r.summaries.survey(context.Background(), r) // it waits for one survey at most
	streams := survey.streams
	states := map[StreamState]float64{}
	warned := map[string]float64{}
	degraded := 0.0
	for _, w := range survey.view.Workers() {
		hiddenAs := ""
		if e.anonymous {
			hiddenAs = r.metricsID(w)
		}
		for _, rank := range w.Ranks {
			states[streams.state(w.Name, rank.Rank)]++
			s := streams.of(w.Name, rank.Rank)
			if s == nil {
				continue
			}
			degraded += oneIf(s.Degraded != "")
			for _, x := range r.warnings(w, rank, s) {
				warned[x.kind]++
			}
			if !r.cfg.NoStreamMetrics && (s.IngestNode == "" || s.IngestNode == self) {
				collectStream(e, cmp.Or(hiddenAs, w.Name), w, rank, s)
			}
		}
	}
	for _, s := range streamStates {
		e.Gauge(descListeners, states[s], string(s))
	}
	for _, kind := range warningKinds {
		e.Gauge(descWarnings, warned[kind], kind)
	}
	e.Gauge(descDegraded, degraded)
}

func collectStream(e emitter, instance string, w catalog.Worker, rank catalog.Rank, s *StreamStatus) {
	id := []string{instance, rankKey(rank.Rank), w.Group.Key.Model, w.Group.Key.RoutingGroup}
	id = slices.Grow(id, 1)
	with := func(more string) []string { return append(id, more) } // valid until the next call
	age := s.LastEvent
	if age < 0 {
		age = s.Registered
	}
	e.Gauge(descAge, age.Seconds(), id...)
	e.Counter(descBatches, s.Batches, id...)
	e.Counter(descEvents, s.Events, id...)
	e.Counter(descGaps, s.Gaps, id...)
	e.Counter(descLosses, s.Losses, id...)
	e.Counter(descReplays, s.Replays, id...)
	e.Counter(descIncarnations, s.Incarnations, id...)
	e.Counter(descInherited, s.Inherited-s.Loose, with("checked")...)
	e.Counter(descInherited, s.Loose, with("loose")...)
	e.Gauge(descCatchUp, oneIf(rank.CatchingUp), id...)
	e.Gauge(descBehind, oneIf(!rank.Condition.Follows() && rank.Condition != catalog.Dead), id...)
	e.Gauge(descDead, oneIf(rank.Condition == catalog.Dead), id...)
	e.Counter(descHealed, s.Healed, id...)
	if s.Incarnation == rank.Incarnation && s.Acknowledged >= 0 && s.Sequence >= s.Acknowledged {
		e.Gauge(descUnacked, float64(s.Sequence-s.Acknowledged), id...)
	}
	for reason, n := range s.Rejected {
		e.Counter(descRejected, n, with(reason)...)
	}
	for reason, n := range s.RejectedBlocks {
		e.Counter(descRejBlocks, n, with(reason)...)
	}
	e.Gauge(descOrphans, float64(s.Orphans), id...)
	e.Gauge(descOrphBytes, float64(s.OrphanBytes), id...)
	e.Counter(descOrphLost, s.OrphansLost, id...)
	e.Counter(descMismatch, s.BlockSizeMismatches, id...)
	for t, n := range s.Held {
		e.Gauge(descStreamHeld, float64(n), with(query.TierNames[t])...)
	}
	e.Gauge(descStreamDeg, oneIf(s.Degraded != ""), id...)
	if s.Lag > 0 {
		e.Gauge(descStreamLag, s.Lag.Seconds(), id...)
	}
}
