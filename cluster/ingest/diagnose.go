package ingest

import (
	"fmt"
	"slices"

	"github.com/kvcluster/kvcluster/transport/engine"
)

// diagnose returns the reasons why a stream that appears healthy cannot score or cannot recover. It also
// sets status.ReplaySilent and status.Oversized.
func (sl *slot) diagnose(status *RankStatus) (causes []string) {
	s := sl.src
	switch st := sl.stream(); {
	case st == nil:
	case st.otherTopic != "":
		causes = append(causes, st.otherTopic)
	case s.topicCheck.problem != "":
		causes = append(causes, s.topicCheck.problem)
	case st.Endpoint.Mute() && s.connected:
		status.ReplaySilent = fmt.Sprintf("replay endpoint %s does not answer, so lost batches cannot be recovered; check the engine's replay_endpoint and the registration", s.replayEndpoint(st.rank))
		causes = append(causes, status.ReplaySilent)
	}
	if st := sl.stream(); st != nil && s.loop.tl.Now().Sub(st.oversized.at) < reportedFor {
		status.Oversized = st.oversized.text
		causes = append(causes, status.Oversized)
	}
	if sl.groups.untracked != "" {
		causes = append(causes, sl.groups.untracked)
	}
	if unit := sl.groups.matchUnit; unit > 0 && sl.groups.recurrent && sl.badSize == 0 {
		causes = append(causes, fmt.Sprintf("score too low: vLLM resumes inside blocks, every %d tokens, and only whole blocks are indexed; start it without --prefix-match-unit for exact scores", unit))
	}
	if sl.groups.chunked && sl.missedStores() {
		causes = append(causes, "score too low: new prompts of a model with chunked local attention cannot be told from full reports; register with no_full_reports, or clear the engine's prefix cache")
	}
	if sl.windowOnly() && len(sl.heal.proofs) > 0 && sl.heal.scheme == 0 {
		causes = append(causes, fmt.Sprintf("score too low: the model has only sliding-window layers, its events omit block positions, and no queried tokens have reproduced its hashes yet; "+
			"check --engine-hash-seed, or start vLLM with --prefix-cache-retention-interval %d", s.spec.Group.BlockSize))
	}
	if t := &status.Translator; t.Mapped+t.Orphans+status.Unresolved == 0 && sl.n.Stored+sl.n.Healed+sl.n.Inherited == 0 {
		if cause := sl.whyNothingStored(); cause != "" {
			causes = append(causes, "no score: "+cause)
		}
	}
	return causes
}

// skipCauses has the diagnosis for a slot that has stored nothing, by its most frequent skip reason.
var skipCauses = map[engine.SkipReason]string{
	engine.SkipMalformed:  "its events are malformed; check that the endpoint publishes KV events of a supported engine version",
	engine.SkipUnknownTag: "its event types are unknown; check that the endpoint publishes KV events of a supported engine version",
	engine.SkipTokenCount: "the token count of its stores is not the number of hashes times the block size; upgrade the engine or its connector",
	engine.SkipMedium:     "its events name an unknown storage medium; register the engine's own publisher",
	engine.SkipNotLocal:   "its events describe blocks of other workers; register each engine's own publisher",
	engine.SkipForeign:    "its events belong to an unknown storage backend; register the engine's own publisher",
}

// whyNothingStored explains why the slot has no blocks. It returns "" if nothing is wrong, or if another
// warning already reports the cause.
func (sl *slot) whyNothingStored() string {
	source, stores := &sl.src.n, &sl.n.Events[engine.Stored]
	switch most := slices.Max(sl.n.Skipped[:]); {
	case stores[WrongBlockSize] > 0:
		return ""
	case stores[OtherGroup] > 0:
		return "all stores belong to cache groups that cannot be indexed"
	case stores[Applied] > 0 && sl.n.Unknown > 0 && !sl.heal.active():
		return `its stores have hashes and no tokens; register a Mooncake master with type "Mooncake", and otherwise the engine's own publisher`
	case stores[Applied] > 0 && sl.n.Unknown+sl.n.Uncredited == 0 && sl.src.mooncake:
		return "its stores name no block hash; object keys must be numbers or end in @ and a hexadecimal digest"
	case most > 0:
		return skipCauses[engine.SkipReason(slices.Index(sl.n.Skipped[:], most))]
	case sl.n.Batches > 0:
		return ""
	case source.Malformed+source.Undecodable > 0:
		return "its messages are not KV event batches; check the endpoint's port"
	case source.NoRank > 0:
		return "its batches name no rank and several ranks share the endpoint; register one endpoint for each rank"
	case source.OtherTopic > 0 && sl.src.bindsHere():
		return fmt.Sprintf("messages arrive, but none with topic %q; register the topic that the engine sends", sl.src.spec.Topic)
	}
	return ""
}
