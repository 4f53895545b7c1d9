package server

import (
	"fmt"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/server/internal/query"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// warning is a condition of a stream that needs an operator's attention, although the stream has not failed.
type warning struct{ kind, text string }

// warningKinds lists the values of the "kind" label of kvcluster_stream_warnings.
var warningKinds = []string{
	"silent", "idle_rank", "block_size", "orphans", "never_matched", "refused", "shared_endpoint", "unknown_pool",
	"slow_replay", "replay_silent", "oversized_batch", "awaits_dump",
	"stream",
	warningKind(catalog.DoubtDegraded), warningKind(catalog.DoubtEventsLost), warningKind(catalog.DoubtMemoryLimit),
	warningKind(catalog.DoubtUnknownEvents), warningKind(catalog.DoubtUnusableStores),
}

// warningKind returns the kind of the warning that repeats a doubt.
func warningKind(d catalog.Doubts) string { return d.Reason().Name }

// orphansAfter is how long a stream is ingested before orphan blocks cause a warning. Healing needs a few
// queries or another worker's dump.
const orphansAfter = 5 * time.Second

// slowJoin is how long a first replay may keep a rank out of responses without a warning.
const slowJoin = 10 * time.Second

// queriesBeforeNeverMatched is how many queries of its group may miss a rank that holds blocks before the rank
// gets a warning. It is large enough that a rank that receives traffic is matched at least once.
const queriesBeforeNeverMatched = 1000

// lossReportedFor is how long dropped blocks count as a problem. The index cannot tell when
// the engine has evicted them too; the alert rules use the same window.
const lossReportedFor = 10 * time.Minute

// recent reports whether a loss of this age still counts as a problem. An age of 0 means that there was none.
func recent(age time.Duration) bool { return age > 0 && age < lossReportedFor }

// warnings returns the warnings for a stream of streamsByRank.
func (r *Router) warnings(w catalog.Worker, rank catalog.Rank, s *StreamStatus) (out []warning) {
	add := func(kind, format string, a ...any) { out = append(out, warning{kind, fmt.Sprintf(format, a...)}) }
	addDoubt := func(d catalog.Doubts, detail string) {
		out = append(out, warning{warningKind(d), d.Reason().Warning(detail)})
	}
	var held uint64
	for _, n := range s.Held {
		held += n
	}
	serving := s.State != StreamPaused && s.State != StreamFailed
	alwaysSilent := s.LastEvent < 0 && s.Registered > r.cfg.SilentAfter
	switch {
	case strings.HasPrefix(rank.Endpoint, api.UnindexedEndpoint): // a stand-in has no events
	case s.Batches > 0 && s.Events == 0 && s.Registered > r.cfg.SilentAfter:
		add("idle_rank", "the stream has been open for %s and its endpoint sends batches, but none with an event of this rank", round(s.Registered))
	case serving && alwaysSilent && held > 0:
		// The blocks were inherited or restored, so the endpoint is known to be right.
		add("silent", "nothing arrived since this node reads the stream; its blocks are from before")
	case serving && alwaysSilent:
		add("silent", "no event in %s, which is normal until a prompt fills a block; if one has, check that the engine publishes KV events at %s",
			round(s.Registered), rank.Endpoint)
	case serving && s.LastEvent > r.cfg.SilentAfter:
		add("silent", "nothing arrived for %s", round(s.LastEvent))
	}
	if s.joining {
		if took := time.Since(r.names.FirstSeen(w.Group.ID, &rank)); took > slowJoin {
			add("slow_replay", "%s, which has taken %s so far: check the replay endpoint %s", query.JoiningText, round(took), rank.ReplayEndpoint)
		}
	}
	if s.BlockSizeMismatches > 0 {
		add("block_size", "%d stores with blocks of %d tokens, registered with %d: they are not indexed",
			s.BlockSizeMismatches, s.SeenBlockSize, rank.BlockSize)
	}
	if s.Degraded != "" {
		addDoubt(catalog.DoubtDegraded, "with --on-loss=keep: "+s.Degraded)
	}
	if recent(s.SinceCleared) {
		addDoubt(catalog.DoubtEventsLost, fmt.Sprintf("%s ago", round(s.SinceCleared)))
	}
	if s.Refused {
		add("refused", "the engine's hashes do not name prefixes: nothing of it is credited")
	}
	if s.Orphans > held && s.Registered > orphansAfter {
		add("orphans", "score too low: %d blocks wait for the beginning of their prompts, whose announcement was missed: %s", s.Orphans, s.Unhealed)
	}
	if s.Unresolved > 0 && held == 0 && s.Registered > orphansAfter {
		add("orphans", "no score: the pool announces %d hashes without tokens: %s", s.Unresolved, s.Unhealed)
	}
	if held > 0 && !s.joining {
		if n := r.names.MissedQueries(w.Group.ID, &rank); n >= queriesBeforeNeverMatched {
			add("never_matched", "%d blocks held and none of %d queries matched one: other tokens, LoRA or salt than the queries have? See kvcluster misses", held, n)
		}
	}
	if n := max(s.RejectedBlocks[RejectedShed], s.Lacking); n > 0 && recent(s.SinceShed) {
		addDoubt(catalog.DoubtMemoryLimit, fmt.Sprintf("%d blocks were dropped", n))
	}
	if problem := poolProblem(r.cluster.View(), &rank); problem != "" {
		add("unknown_pool", "%s", problem)
	}
	if s.shares != "" {
		add("shared_endpoint", "%s", s.shares)
	}
	for _, text := range s.Warnings {
		out = append(out, warning{s.kindOf(text), text})
	}
	return out
}

// kindOf returns the kind of an entry of s.Warnings.
func (s *StreamStatus) kindOf(text string) string {
	switch text {
	case s.ReplaySilent:
		return "replay_silent"
	case s.UnknownEvents:
		return warningKind(catalog.DoubtUnknownEvents)
	case s.Unusable:
		return warningKind(catalog.DoubtUnusableStores)
	case s.Gapped:
		return "awaits_dump"
	case s.Oversized:
		return "oversized_batch"
	}
	return "stream"
}

func round(d time.Duration) time.Duration { return d.Round(time.Second) }

// poolProblem says why the pool that a rank names can give it no credit, or returns "".
func poolProblem(view *catalog.View, rank *catalog.Rank) string {
	if rank.Pool == "" || rank.Pool == catalog.NoPool {
		return ""
	}
	const remedy = "so routers credit it with no pooled blocks; register that pool, or this engine again with the right --pool"
	switch w, ok := view.Worker(rank.Pool); {
	case !ok || !w.Ranks[0].IsPool():
		return fmt.Sprintf("it names the pool %q, which is not registered as one, %s", rank.Pool, remedy)
	case w.Group.Key != rank.Group:
		return fmt.Sprintf("it names the pool %q, which belongs to another model or routing group, %s", rank.Pool, remedy)
	}
	return ""
}
