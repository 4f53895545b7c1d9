package diagnose

import (
	"fmt"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/ingest"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// addWarnings adds the warnings and notes that no other field of the status implies. It omits those about idleness,
// block sizes, refusal and degradation, which the presenter of the status derives from such fields.
func (r *Rank) addWarnings(d *Diagnosis, f *Facts, now time.Time) {
	warn := func(text string) {
		if text != "" {
			d.Warnings = append(d.Warnings, text)
		}
	}
	if err := r.Out.Err; err != nil {
		d.ErrorKind = IndexFailed
		warn(fmt.Sprintf("its ingest node cannot write to the index: %v; restart that node", err))
	}
	warn(f.TopicProblem)
	replaySilent := r.Stream != nil && r.Stream.Endpoint.Mute()
	if f.TopicProblem == "" && replaySilent && f.Connected {
		d.ReplaySilent = fmt.Sprintf("replay endpoint %s does not answer, so lost batches cannot be recovered; "+
			"check the engine's replay_endpoint and the registration", f.ReplayEndpoint)
		d.ReplaySilent = f.ReplayFailure.after(d.ReplaySilent)
		warn(d.ReplaySilent)
	}
	if now.Sub(f.Oversized.At) < ReportedFor {
		d.Oversized = f.Oversized.Text
		warn(d.Oversized)
	}
	d.Warnings = r.Events.AppendWarnings(d.Warnings)
	r.addUnusable(d, f, now)
	if !f.Connected && !f.LastConnected.IsZero() && f.Pending {
		warn(r.connectionLost(now))
	}
	if r.Reg.Discovered || r.Reg.Incarnation == 0 {
		warn("rank is not registered")
	}
	if text := r.Failover.note(r.Phase, now); text != "" && (r.Failover.Resumed || f.Active) {
		d.Notes = append(d.Notes, text)
	} else {
		warn(text)
	}
	if text := f.Note.Shown(now, false); text != "" {
		d.Notes = append(d.Notes, text)
	}
	if r.liveWithGap() {
		d.Gapped = "events may be missing, so scores may be too high or too low; " +
			"the blocks are kept until the worker sends a dump; check its load and " + f.ReplayEndpoint
		warn(d.Gapped)
	}
	if now.Sub(r.UnknownAt) < ReportedFor {
		d.UnknownEvents = catalog.DoubtUnknownEvents.Reason().Warning("")
		warn(d.UnknownEvents)
	}
	if r.Short() {
		warn(fmt.Sprintf("began at batch %d: the replay failed, older blocks are unknown; it is asked again", r.Stream.Base))
	}
}

// connectionLost returns the warning about a publisher that has disconnected.
func (r *Rank) connectionLost(now time.Time) string {
	blocks := "what it held still counts"
	if r.Reg.Condition == catalog.Dead {
		blocks = "its blocks are not credited until it reconnects"
	}
	last := "no batch has arrived"
	if !r.LastBatch.IsZero() {
		last = fmt.Sprintf("last batch %v ago", now.Sub(r.LastBatch).Round(time.Second))
	}
	return fmt.Sprintf("connection lost, %s; %s: unregister it if it is gone", last, blocks)
}

// skipCauses has the diagnosis for a slot that has stored nothing, by its most frequent skip reason.
var skipCauses = map[event.SkipReason]string{
	event.SkipMalformed:  "its events are malformed; check that the endpoint publishes KV events of a supported engine version",
	event.SkipUnknownTag: "its event types are unknown; check that the endpoint publishes KV events of a supported engine version",
	event.SkipTokenCount: "the token count of its stores is not the number of hashes times the block size; upgrade the engine or its connector",
	event.SkipMedium:     "its events name an unknown storage medium; register the engine's own publisher",
	event.SkipNotLocal:   "its events describe blocks of other workers; register each engine's own publisher",
	event.SkipForeign:    "its events belong to an unknown storage backend; register the engine's own publisher",
}

// whyNothingStored explains why the slot has no blocks. It returns "" if nothing is wrong, or if another
// warning already reports the cause.
func (r *Rank) whyNothingStored(f *Facts) string {
	source := f.Counters
	stores := &r.N.Events[event.Stored]
	switch most := slices.Max(r.N.Skipped[:]); {
	case stores[ingest.ResultWrongBlockSize] > 0:
		return ""
	case stores[ingest.ResultOtherGroup] > 0:
		return "all stores belong to cache groups that cannot be indexed"
	case stores[ingest.ResultApplied] > 0 && r.N.Unknown > 0 && !r.Events.Heal.Active():
		return `its stores have hashes and no tokens; register a Mooncake master with type "Mooncake", and otherwise the engine's own publisher`
	case most > 0:
		return skipCauses[event.SkipReason(slices.Index(r.N.Skipped[:], most))]
	case r.N.Batches > 0:
		return ""
	case source.Malformed+source.Undecodable > 0:
		return "its messages are not KV event batches; check the endpoint's port"
	case source.NoRank > 0:
		return "its batches name no rank and several ranks share the endpoint; register one endpoint for each rank"
	case source.OtherHost > 0:
		return "its events arrive only from another host; name the engine's address in its serving URL or replay endpoint"
	case source.OtherTopic > 0 && catalog.Binds(r.Source.Endpoint):
		return fmt.Sprintf("messages arrive, but none with topic %q; register the topic that the engine sends", r.Source.Topic)
	}
	return ""
}
