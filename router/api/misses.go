package api

// Misses is the response of GET /misses: why the prompts of each model miss the caches. It is soft state, from the
// queries that all nodes have served.
type Misses struct {
	Models []ModelMisses `json:"models"` // sorted by model and routing group
	// Unavailable says why the cluster cannot measure this yet.
	Unavailable string `json:"unavailable,omitempty"`
}

// ModelMisses describes the recent queries of one model and routing group. Shares and rates are parts of
// PromptTokens, from 0 to 1.
type ModelMisses struct {
	Model string `json:"model_name"`
	Group string `json:"routing_group"`
	Node  string `json:"node,omitempty"` // the member that measures the model

	// The figures cover the queries of WindowSeconds, of which the last came IdleSeconds ago.
	WindowSeconds uint64 `json:"window_seconds"`
	IdleSeconds   uint64 `json:"idle_seconds"`
	Queries       uint64 `json:"queries"`
	PromptTokens  uint64 `json:"prompt_tokens"`
	// HistorySeconds is how long ago a block may have been used, and still count as seen before. Restarted means that
	// the caches are older than that, as after a failover.
	HistorySeconds uint64 `json:"history_seconds"`
	Restarted      bool   `json:"restarted,omitempty"`

	// Outcomes sum to 1. The held ones are exact. The others are sampled, and Error estimates two standard deviations.
	Outcomes Outcomes `json:"outcomes"`
	Error    float64  `json:"error"`
	// EvictedAfter is the time since the last use of the evicted tokens.
	EvictedAfter *Ages `json:"evicted_after,omitempty"`
	// DivergesAt is the median position of the first block that differs in a changed prefix, in tokens.
	DivergesAt *uint64 `json:"diverges_at_token,omitempty"`
	BlockSize  uint32  `json:"block_size"`
	// Change says how most of the changed prefixes change. It is empty if the queries do not show that.
	Change string `json:"change,omitempty"`
	// MaybeChanged is the part of the new tokens that may have been queried before at another position. Block hashes
	// alone do not show that.
	MaybeChanged float64 `json:"maybe_changed,omitempty"`
	// SequenceHashes means that most queries had only such hashes, in which a changed prefix looks new.
	SequenceHashes bool `json:"sequence_hashes,omitempty"`

	// OtherWorker is the part of the held tokens that the chosen worker lacked. Proxies and pickers report it.
	// Under other routers, it is estimated from blocks that gain holders.
	OtherWorker          float64 `json:"other_worker"`
	OtherWorkerEstimated bool    `json:"other_worker_estimated,omitempty"`
	// Pulled is the part of the held tokens that the chosen worker pulled from another one. Proxies and pickers report it.
	Pulled float64 `json:"pulled,omitempty"`
	// Unscored is the part of the unknown tokens that proxies and pickers routed without scores.
	Unscored float64 `json:"unscored"`
	// HitRate is the held share without OtherWorker, plus the hits that only the engines have reported. It may be higher
	// by MaybeHeld, and so may the best possible rates: scores can miss hits, and engines may not report on all requests.
	HitRate   float64 `json:"hit_rate"`
	MaybeHeld float64 `json:"maybe_held,omitempty"`
	// MissRise is the missed share over the model's usual one. It is 0 unless that share has about doubled.
	MissRise float64 `json:"miss_rise,omitempty"`

	// CachedTokens is what the model's workers hold together. Curve gives the best possible hit rate for multiples of
	// that, and Unlimited for caches that evict nothing.
	CachedTokens uint64         `json:"cached_tokens"`
	Curve        []CapacityRate `json:"curve"`
	Unlimited    float64        `json:"unlimited_hit_rate"`

	// Cause is the main reason for the misses, and Advice has a sentence about it and about each of a similar size.
	Cause  string `json:"cause"`
	Advice string `json:"advice"`
	// Collapsed means that misses have risen, or that those causes take most possible hits. /status then has a problem.
	Collapsed bool `json:"collapsed,omitempty"`
}

// Outcomes splits prompt tokens by what the best worker had of them.
type Outcomes struct {
	Device        float64 `json:"device"`
	Host          float64 `json:"host"`
	Disk          float64 `json:"disk"`
	Pool          float64 `json:"pool"`
	Evicted       float64 `json:"evicted"`        // held before with the same prefix, and no longer held
	ChangedPrefix float64 `json:"changed_prefix"` // queried before with another prefix
	New           float64 `json:"new"`
	Unknown       float64 `json:"unknown"` // the history is too short, the tokens were not scored or stored, or several outcomes fit
}

// Held returns the share that a worker or pool held.
func (o *Outcomes) Held() float64 { return o.Device + o.Host + o.Disk + o.Pool }

// All yields each outcome's JSON name and value, in the order of the fields.
func (o *Outcomes) All(yield func(name string, value float64) bool) {
	names := [...]string{"device", "host", "disk", "pool", "evicted", "changed_prefix", "new", "unknown"}
	for i, value := range [...]float64{o.Device, o.Host, o.Disk, o.Pool, o.Evicted, o.ChangedPrefix, o.New, o.Unknown} {
		if !yield(names[i], value) {
			return
		}
	}
}

// Ages are quantiles of a time.
type Ages struct {
	P50Seconds float64 `json:"p50_seconds"`
	P90Seconds float64 `json:"p90_seconds"`
}

// CapacityRate is one point of ModelMisses.Curve.
type CapacityRate struct {
	Capacity float64 `json:"capacity"` // 0.5, 1, 2, 4 or 8 times today's
	HitRate  float64 `json:"hit_rate"`
}

// The values of ModelMisses.Cause.
const (
	CauseNone          = "none"           // few misses are avoidable
	CauseCapacity      = "capacity"       // the caches are too small
	CauseChangedPrefix = "changed_prefix" // prompts differ early, as with a timestamp
	CauseRouting       = "routing"        // requests go to workers that lack their prefix
	CauseUnscored      = "unscored"       // routers get no scores
	CauseNoMatch       = "no_match"       // repeated prompts never match the workers' events
	CauseNoReuse       = "no_reuse"       // prompts are new
	CauseUnknown       = "unknown"        // the evidence fits several causes, which Advice names
)

// The values of ModelMisses.Change.
const (
	ChangeVaryingText   = "varying_text"   // a short text differs, such as a name or a timestamp
	ChangeSlidingWindow = "sliding_window" // the oldest turns are dropped
	ChangeCompaction    = "compaction"     // the oldest turns are replaced by a summary
	ChangeReordered     = "reordered"      // tools or other parts change their order
)

// UncountedHeader, with any value, keeps a query out of Misses and Matches. Probes and generated load send it.
const UncountedHeader = "X-Kvcluster-Uncounted"

// SentBeforeHeader gives the number of leading blocks that an engine has already computed for an earlier turn. A client
// that did not query all of that turn sends it, so that Misses does not take those blocks for new.
const SentBeforeHeader = "X-Kvcluster-Sent-Before"

// LowerBoundHeader, with any value, says that engines may hold more than the scores show, as beyond an image. Misses then
// counts the rest of the prompt as unknown, and Matches omits the query.
const LowerBoundHeader = "X-Kvcluster-Lower-Bound"

// TailHeader gives the number of tokens that follow the last whole block of a query by hashes. They never hit.
// Without it, Misses assumes half a block.
const TailHeader = "X-Kvcluster-Tail"
