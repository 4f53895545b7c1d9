package api

// Routing is the response of GET /routing: what the proxies and endpoint pickers have reported.
// It is soft state. A node holds it in memory only, and it expires. All names and reasons in it
// are text that a router supplied.
type Routing struct {
	RoutingSummary
	// Engines has a row for each rank that had requests in the window, is out of service or is
	// unindexed. The other ranks of Ranks are idle.
	Engines []RoutedEngine `json:"engines"`
	// Queues has those that had requests in the window, the longest mean wait first.
	Queues []Queue `json:"queues,omitempty"`
	// History covers the last minutes in equal steps, oldest first. It omits steps without a report.
	History     []RoutingSample `json:"history"`
	StepSeconds uint64          `json:"step_seconds"`
}

// RoutingSummary is the part of Routing whose size does not depend on the number of workers.
type RoutingSummary struct {
	WindowSeconds uint64   `json:"window_seconds"` // the recent time that each Traffic covers
	Routers       []Router `json:"routers"`
	Total         Traffic  `json:"total"`
	Ranks         int      `json:"ranks"`     // that the routers can send requests to, in service or not
	RanksOut      int      `json:"ranks_out"` // out of service at one router or more, not counting drained ranks
	// Outages has an entry for each routing group that contributes to RanksOut.
	Outages []Outage `json:"outages,omitempty"`
	// RanksUnindexed counts the ranks that have an UnindexedReason, and Unindexed holds the first few.
	RanksUnindexed int            `json:"ranks_unindexed,omitempty"`
	Unindexed      []RoutedEngine `json:"unindexed,omitempty"`
	// Waiting counts the requests that the routers hold.
	Waiting   uint64       `json:"waiting,omitempty"`
	Saturated []Saturation `json:"saturated,omitempty"`
}

// Outage describes the ranks of one routing group that are out of service and not drained.
type Outage struct {
	Group    string `json:"routing_group"`
	Ranks    int    `json:"ranks"`
	RanksOut int    `json:"ranks_out"`
	Routers  int    `json:"routers"`                      // that report for this group
	AllOutAt int    `json:"all_out_at_routers,omitempty"` // those that have no rank in service
	Loading  int    `json:"ranks_loading,omitempty"`      // the part of RanksOut that has not been ready yet
	// Engines holds the first few of those ranks. Those that are out for their stream come last.
	Engines []RoutedEngine `json:"engines"`
}

// KindDynamo is the Router.Kind of a query server. It sees only queries, and no engine's requests, load or health.
const KindDynamo = "dynamo"

// Router is one proxy or endpoint picker.
type Router struct {
	Name    string `json:"name"`
	Kind    string `json:"kind"` // "proxy", "picker" or "dynamo"
	Group   string `json:"routing_group"`
	Version string `json:"version"`
	AgeMs   uint64 `json:"age_ms"` // of its last report
	// Vanished means that it stopped reporting without a shutdown.
	Vanished bool `json:"vanished,omitempty"`
	Ranks    int  `json:"ranks"`
	RanksOut int  `json:"ranks_out"`
	Traffic
	Clients Clients      `json:"clients,omitzero"`
	Secrets SecretFaults `json:"secret_faults,omitzero"`
}

// Clients is what the clients of a router received in a period. Unlike Traffic, it counts a retried
// request once, and includes those that reached no engine.
type Clients struct {
	Requests uint64 `json:"requests,omitempty"`
	Failed   uint64 `json:"failed,omitempty"`   // with 5xx or 429, also inside a stream, or with a broken response
	Rejected uint64 `json:"rejected,omitempty"` // with another 4xx
	// Routed counts the requests that were given ranks to try. Unscored is those for which the tokenizer
	// or the index failed, and RoutingMicros the time that they all took to get that far.
	Routed        uint64 `json:"routed,omitempty"`
	Unscored      uint64 `json:"unscored,omitempty"`
	RoutingMicros uint64 `json:"routing_micros,omitempty"`
	// UnannouncedHits counts the responses with more cached tokens than a complete score of their whole
	// prompt, and UnannouncedTokens the excess.
	UnannouncedHits   uint64 `json:"unannounced_hits,omitempty"`
	UnannouncedTokens uint64 `json:"unannounced_tokens,omitempty"`
	// The last error of each kind: a code of the router, or a status and a worker.
	LastFailure   string `json:"last_failure,omitempty"`
	LastRejection string `json:"last_rejection,omitempty"`
	// ModelsWithoutWorkers lists the models whose workers all drain or have recently left.
	ModelsWithoutWorkers string `json:"models_without_workers,omitempty"`
	// RouteWithoutScores is a route that an engine has recently refused to tokenize.
	RouteWithoutScores string `json:"route_without_scores,omitempty"`
	// DynamoFault is what keeps a Dynamo query server from giving scores, with the remedy.
	DynamoFault string `json:"dynamo_fault,omitempty"`
	// HistoryRewritten names a model whose chat template has recently changed cached tokens, and at what message.
	HistoryRewritten string `json:"history_rewritten,omitempty"`
}

// RoutedEngine is one rank, summed over the routers.
type RoutedEngine struct {
	Instance string `json:"instance_id"`
	Rank     uint32 `json:"rank"`
	Group    string `json:"routing_group"`
	Traffic
	// Out is why it receives no requests: loading, unreachable, probe, errors, stalled, refusing, stream, draining,
	// prefill-only or decode-only.
	Out string `json:"out,omitempty"`
	// OutDetail is the error behind Out, and OutAt counts the routers that report it as out.
	OutDetail string `json:"out_detail,omitempty"`
	OutAt     int    `json:"out_at_routers,omitempty"`
	// Unindexed means that the routers serve the engine without cache scores, because the index cannot take it or read its events.
	Unindexed bool `json:"unindexed,omitempty"`
	// UnindexedReason says why, if a router was given the engine by URL and has it in service.
	UnindexedReason string `json:"unindexed_reason,omitempty"`
	// Doubt says how its responses contradict its scores: DoubtSilentTier, DoubtPoolUnused or DoubtPullsFail.
	Doubt string `json:"doubt,omitempty"`
	// PullSource means that the rank is draining, and that a rank in service can pull its conversations.
	PullSource bool `json:"pull_source,omitempty"`
	// Gradual and Conversations are as in EngineReport. Each router that has seen a conversation counts it.
	Gradual       bool   `json:"gradual,omitempty"`
	Conversations uint64 `json:"conversations,omitempty"`
}

// Traffic describes the requests that ended in a period, and the load at its end.
type Traffic struct {
	Requests uint64 `json:"requests"`
	Errors   uint64 `json:"errors"` // the part of Requests that failed or was refused
	InFlight uint64 `json:"in_flight"`

	// The predicted hit rate is PredictedTokens over PromptTokens. Both count successful requests.
	PromptTokens    uint64 `json:"prompt_tokens"`
	PredictedTokens uint64 `json:"predicted_cached_tokens"`
	// BestTokens over PromptTokens is the best possible hit rate: the prediction for each request's best rank.
	BestTokens uint64 `json:"best_cached_tokens,omitempty"`
	// The reported hit rate is ReportedTokens over ReportedPromptTokens. Both count only the
	// responses in which the engine stated its cached tokens.
	ReportedPromptTokens uint64 `json:"reported_prompt_tokens"`
	ReportedTokens       uint64 `json:"reported_cached_tokens"`
	// ReportedPredictedTokens is the part of PredictedTokens that belongs to those responses.
	ReportedPredictedTokens uint64 `json:"reported_predicted_tokens,omitempty"`

	// The time to first token of streamed responses, estimated from a histogram; 0 without any.
	FirstTokenP50Ms float64 `json:"first_token_p50_ms,omitempty"`
	FirstTokenP90Ms float64 `json:"first_token_p90_ms,omitempty"`
}

// RoutingSample is the traffic of all routers in one step of Routing.History.
type RoutingSample struct {
	AgeSeconds uint64 `json:"age_seconds"` // of the step's end
	Traffic
	Ranks    int `json:"ranks"`
	RanksOut int `json:"ranks_out"`
	// BusiestInFlight is the highest number of requests in flight on one rank.
	BusiestInFlight uint64 `json:"busiest_in_flight"`
}
