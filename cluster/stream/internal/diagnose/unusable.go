package diagnose

import (
	"fmt"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/ingest"
)

// dropCauses has the diagnosis for a tier whose stores are mostly dropped.
var dropCauses = map[ingest.DropCause]string{
	ingest.DropMalformed:      skipCauses[event.SkipMalformed],
	ingest.DropTokenCount:     skipCauses[event.SkipTokenCount],
	ingest.DropUnknownMedium:  "they name an unknown storage medium; upgrade kvcluster, or turn off that tier's events",
	ingest.DropUnknownBackend: "they belong to an unknown storage backend; upgrade kvcluster, or turn off that backend's events",
	ingest.DropWrongSize:      "their block size does not fit the registered one; register the engine's, and make chunks a multiple of it",
	ingest.DropContradiction:  "their hashes contradict earlier events; check that only one engine publishes at this endpoint, and restart it",
	ingest.DropUnknownNamespace: "the connector omits the cache salt or LoRA name of their prompts; " +
		"such prompts are scored on the device only",
	ingest.DropUnknownParent: "they continue prompts whose beginning was not indexed; " +
		"if its announcement was missed, restart the engine and the cache that holds them",
	ingest.DropUnknownHashes: "they have no tokens, and the device does not hold their hashes; make the connector publish tokens",
}

var tierNames = [indexer.NumTiers]string{
	indexer.Device:   "the device",
	indexer.Host:     "host memory",
	indexer.Disk:     "disk",
	indexer.External: "other tiers",
}

// addUnusable warns if the rank has received events but indexed no block, or if most recent stores to one tier could
// not be indexed.
func (r *Rank) addUnusable(d *Diagnosis, f *Facts, now time.Time) {
	empty := d.Translator.Mapped+d.Translator.Orphans+r.Events.Heal.Unresolved() == 0
	if empty && r.N.Stored+r.N.Healed+r.N.Inherited == 0 {
		if cause := r.whyNothingStored(f); cause != "" {
			text := "no score: " + cause
			d.Warnings = append(d.Warnings, text)
			if r.unusableEvents(f) >= ingest.MinDropped {
				d.Unusable = text
			}
			return
		}
	}
	for tier := range indexer.Tier(indexer.NumTiers) {
		drops, percent, ok := r.Events.MostlyDropped(tier)
		if !ok || now.Sub(drops.At) >= ReportedFor {
			continue
		}
		cause := dropCauses[drops.Cause]
		switch orphaned := drops.Cause == ingest.DropUnknownParent; {
		case empty && drops.Cause == ingest.DropWrongSize: // reported as a wrong registration
			continue
		case orphaned && now.Sub(r.ShedAt) < ReportedFor: // reported as a memory limit
			continue
		case orphaned && tier == indexer.Device && d.Unhealed != "":
			cause = "they continue prompts whose beginning was not indexed: " + d.Unhealed
		}
		d.Unusable = fmt.Sprintf("score too low: %d %% of the recent stores to %s were not indexed: %s", percent, tierNames[tier], cause)
		d.Warnings = append(d.Warnings, d.Unusable)
		return
	}
}

// unusableEvents is called for a rank without blocks. It counts the events that may have been stores, and that indexed
// nothing. A pool's applied stores do not count, because they can all belong to other models.
func (r *Rank) unusableEvents(f *Facts) uint64 {
	skipped := &r.N.Skipped
	n := skipped[event.SkipMalformed] + skipped[event.SkipUnknownTag] + skipped[event.SkipTokenCount]
	n += skipped[event.SkipMedium] + skipped[event.SkipNotLocal] + skipped[event.SkipForeign]
	n += f.Counters.Malformed + f.Counters.Undecodable + f.Counters.NoRank
	if !f.Mooncake {
		stores := &r.N.Events[event.Stored]
		n += stores[ingest.ResultApplied] + stores[ingest.ResultOtherGroup]
	}
	return n
}
