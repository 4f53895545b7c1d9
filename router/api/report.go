package api

import (
	"math"
	"time"
)

// The limits of a RouterReport, in bytes unless they count rows.
const (
	MaxReportBody    = 4 << 20
	MaxReportEngines = 16384
	MaxReportModels  = 2048
	MaxReportText    = 256  // a router's name, kind and version, and why a rank is out
	MaxReportReason  = 1024 // why a rank is unindexed
	MaxReportID      = 4096 // a worker ID, a model or a routing group, as in a registration
)

// ReportInterval is the time between two reports of a router.
const ReportInterval = 2 * time.Second

// ConversationIdle is the time without a turn after which a drain no longer waits for a conversation.
const ConversationIdle = 5 * time.Minute

// The values of RoutedEngine.Out that have a meaning for a node. It shows any other as a fault.
const (
	OutDraining    = "draining" // no fault
	OutStream      = "stream"   // only from routers up to 1.1; the index itself reports the cause
	OutUnreachable = "unreachable"
	OutProbe       = "probe"
	OutLoading     = "loading" // given by URL, and not ready since the router started
	// The engine reports that it runs only one phase of a request.
	OutPrefillOnly = "prefill-only"
	OutDecodeOnly  = "decode-only"
)

// The values of RoutedEngine.Doubt. Only routers see the hits that an engine reports, and have its API key.
const (
	DoubtSilentTier = "silent_tier" // it hits more than it announces, so its scores are too low
	DoubtPoolUnused = "pool_unused" // it misses what its pool holds, so it has lost that credit
	DoubtPullsFail  = "pulls_fail"  // pulls from it or to it never arrive, or its pull address is not its own
	DoubtAsleep     = "asleep"      // it sleeps, and has not announced the loss of its cache
	// DoubtAdapterUnproved says that it has just loaded an adapter's name from another path.
	DoubtAdapterUnproved = "adapter_unproved"
)

// RouterReport is the request of POST /routing/report. Its counts cover the time since the router's
// previous report, so a lost report loses only its own counts. Everything else replaces the
// previous report.
type RouterReport struct {
	Name    string `json:"name"`
	Kind    string `json:"kind"`
	Group   string `json:"routing_group"`
	Version string `json:"version"`
	// Boot identifies one run of the router, and Number orders its reports, starting at 1.
	// A node ignores a report unless its Number is the highest so far.
	Boot   uint64 `json:"boot"`
	Number uint64 `json:"number"`
	// Final means that the router is shutting down.
	Final bool `json:"final,omitempty"`
	// Standby means that Dynamo's requests do not depend on query servers, because its own indexer serves them.
	Standby bool `json:"standby,omitempty"`

	Ranks        uint32  `json:"ranks"`
	RanksOut     uint32  `json:"ranks_out,omitempty"` // not counting drained ranks
	RanksDrained uint32  `json:"ranks_drained,omitempty"`
	Counts               // of all ranks, including those that did not fit into Engines
	Clients      Clients `json:"clients,omitzero"`
	// Engines omits the ranks that are idle and in service, unless they are unindexed.
	Engines []EngineReport `json:"engines,omitempty"`
	// Deployments has those in which a query server has found workers.
	Deployments []DeploymentReport `json:"deployments,omitempty"`
	// Models has those with successful requests. Nodes before 1.2 ignore it.
	Models []ModelReport `json:"models,omitempty"`
	// Queues has those with requests, the longest first. Nodes before 1.3 ignore it.
	Queues []QueueReport `json:"queues,omitempty"`
	// Secrets has texts of up to MaxReportReason. Nodes before 1.3 ignore it.
	Secrets SecretFaults `json:"secret_faults,omitzero"`
}

// ModelReport is the successful requests of one model of the index in a RouterReport, with those for its adapters.
type ModelReport struct {
	Model        string `json:"model_name"`
	PromptTokens uint64 `json:"prompt_tokens,omitempty"`
	// OtherWorkerTokens were held by the best rank, and not by the chosen one.
	OtherWorkerTokens uint64 `json:"other_worker_tokens,omitempty"`
	// PulledTokens came to the chosen rank from another one. Nodes before 1.3 ignore them.
	PulledTokens uint64 `json:"pulled_tokens,omitempty"`
	// UnscoredTokens are those of the requests that were routed without scores.
	UnscoredTokens uint64 `json:"unscored_tokens,omitempty"`
	// ReportedPromptTokens is as in Traffic. UnpredictedTokens are the hits that those responses state beyond the best score.
	ReportedPromptTokens uint64 `json:"reported_prompt_tokens,omitempty"`
	UnpredictedTokens    uint64 `json:"unpredicted_tokens,omitempty"`
}

// EngineReport is one rank in a RouterReport.
type EngineReport struct {
	Instance string `json:"instance_id"`
	Rank     uint32 `json:"rank,omitempty"`
	Counts
	Out       string `json:"out,omitempty"`
	OutDetail string `json:"out_detail,omitempty"`
	Unindexed bool   `json:"unindexed,omitempty"`
	Doubt     string `json:"doubt,omitempty"`
	// PullSource says that a rank in service can pull from this draining one. Nodes before 1.3 ignore it.
	PullSource bool `json:"pull_source,omitempty"`
	// Gradual says that the router may still send a draining rank the turns of its conversations. Conversations counts
	// those whose latest turn it has sent there, within ConversationIdle. Nodes before 1.3 ignore both.
	Gradual       bool   `json:"gradual,omitempty"`
	Conversations uint32 `json:"conversations,omitempty"`
	// UnindexedReason is set for an engine that the router was given by URL. A stand-in has its own.
	UnindexedReason string `json:"unindexed_reason,omitempty"`
}

// Counts is Traffic in a form that can be summed.
type Counts struct {
	Requests             uint64 `json:"requests,omitempty"`
	Errors               uint64 `json:"errors,omitempty"`
	InFlight             uint64 `json:"in_flight,omitempty"`
	PromptTokens         uint64 `json:"prompt_tokens,omitempty"`
	PredictedTokens      uint64 `json:"predicted_cached_tokens,omitempty"`
	ReportedPromptTokens uint64 `json:"reported_prompt_tokens,omitempty"`
	ReportedTokens       uint64 `json:"reported_cached_tokens,omitempty"`

	BestTokens              uint64 `json:"best_cached_tokens,omitempty"`
	ReportedPredictedTokens uint64 `json:"reported_predicted_tokens,omitempty"`
	// FirstTokens counts streamed responses by FirstTokenBucket. Trailing zeros may be omitted.
	FirstTokens []uint32 `json:"first_tokens,omitempty"`
}

// FirstTokenBuckets is the number of buckets of Counts.FirstTokens.
const FirstTokenBuckets = 32

// FirstTokenBoundMs returns the upper bound of a bucket: 4 ms, doubling every two buckets.
// The last bucket also holds all longer times.
func FirstTokenBoundMs(bucket float64) float64 { return 4 * math.Exp2(bucket/2) }

// FirstTokenBucket returns the bucket of a time to first token.
func FirstTokenBucket(d time.Duration) int {
	ratio := d.Seconds() * 1000 / FirstTokenBoundMs(0)
	return min(int(math.Ceil(2*math.Log2(max(ratio, 1)))), FirstTokenBuckets-1)
}
