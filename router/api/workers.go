package api

import (
	"encoding/json"
	"fmt"
	"net/url"
	"strconv"
	"strings"
)

// ID identifies a worker. It is a JSON number if it is a canonical unsigned 64-bit decimal,
// as Dynamo's clients expect, and a JSON string otherwise.
type ID string

// MarshalJSON implements json.Marshaler.
func (id ID) MarshalJSON() ([]byte, error) {
	if n, err := strconv.ParseUint(string(id), 10, 64); err == nil && strconv.FormatUint(n, 10) == string(id) {
		return []byte(id), nil
	}
	return json.Marshal(string(id))
}

// UnmarshalJSON implements json.Unmarshaler. A number keeps all its digits.
func (id *ID) UnmarshalJSON(raw []byte) error {
	if len(raw) > 0 && raw[0] != '"' {
		return json.Unmarshal(raw, (*json.Number)(id))
	}
	return json.Unmarshal(raw, (*string)(id))
}

// RoutingView is the value of the view parameter of GET /workers that leaves out the streams'
// counters and warnings. The response has an ETag, which changes with a worker's model, ranks,
// serving URLs, pull addresses, pool, drain, prefix step and stream errors.
const RoutingView = "routing"

// Worker is one element of the response of GET /workers. The maps are keyed by rank.
type Worker struct {
	Instance  ID                  `json:"instance_id"`
	Source    string              `json:"source"`
	Status    string              `json:"status"`
	Model     string              `json:"model_name"`
	Group     string              `json:"routing_group"`
	BlockSize uint32              `json:"block_size"`
	Endpoints map[string]string   `json:"endpoints"`
	Listeners map[string]Listener `json:"listeners"`
	// Draining asks routers to send the worker no new requests. Its blocks and streams are kept.
	Draining  bool     `json:"draining,omitempty"`
	DrainedBy []string `json:"drained_by,omitempty"` // ByOperator, ByDiscovery or both
	// DrainPeriod is set if the drain is gradual.
	DrainPeriod DrainPeriod `json:"drain_period,omitzero"`
	// PrefixStep bounds the tokens by which the scores and Prefixes of a prompt's beginning fall short of it, if the
	// worker holds the prompt. It is 0 if they may show nothing. Only RoutingView has it, since version 1.2.
	PrefixStep uint32 `json:"prefix_step,omitempty"`
	// MetricsID replaces an Instance that names an address in the metrics of a caller without a token, and in the
	// headers that routers send to remote clients.
	MetricsID string `json:"metrics_id,omitempty"`
}

// Registration holds the per-rank settings, as sent to /register and shown by /workers.
type Registration struct {
	Endpoint    string `json:"endpoint"`
	Replay      string `json:"replay_endpoint,omitempty"`
	Topic       string `json:"topic,omitempty"`
	Lora        string `json:"lora_name,omitempty"`
	Salt        string `json:"cache_salt,omitempty"`
	CountCopies bool   `json:"count_copies,omitempty"`
	ServingURL  string `json:"serving_url,omitempty"` // base URL of the engine's OpenAI-compatible API
	// PullAddress is where a vLLM serves its host tier to its peers: host:port, host or :port, spelled as in its p2p
	// tier. See PullEndpoint. It changes in place, and a cluster without FeaturePulls ignores it.
	PullAddress string `json:"pull_address,omitempty"`
	// NoFullReports promises that no request to this vLLM sets kv_cache_report_mode=full.
	// Duplicate blocks are then counted exactly. It needs FeatureNoFullReports.
	NoFullReports bool `json:"no_full_reports,omitempty"`
	// DynamoPublisher marks a rank on Dynamo's event plane. Replay and DynamoRecoveryPath then locate its
	// recovery endpoint. It needs FeatureDynamo.
	DynamoPublisher    uint64 `json:"dynamo_publisher_id,omitempty"`
	DynamoRecoveryPath string `json:"dynamo_recovery_path,omitempty"`
	// Pool is the worker ID of the pool that an engine uses, or NoPool. It needs FeaturePools, as do the fields below.
	Pool ID `json:"pool,omitempty"`
	// PoolURL is the HTTP address of a pool's master, from which its keys are reloaded.
	PoolURL string `json:"pool_url,omitempty"`
	// PoolModel is the model's name in the pool's keys, with the engine's prefix or tag.
	PoolModel string `json:"pool_model,omitempty"`
	// PoolParts is the number of objects that an engine needs to load one block from the pool.
	PoolParts uint32 `json:"pool_parts,omitempty"`
	// PoolStandbys has the event endpoints of a pool's other masters, separated by commas. It needs FeaturePoolStandbys.
	PoolStandbys string `json:"pool_standbys,omitempty"`
	// ModelPath is where the engine has loaded its weights from, which names its objects in a pool.
	// A cluster without FeatureModelPath ignores it.
	ModelPath string `json:"model_path,omitempty"`
	// UntrackedGroups says that a hit depends on window or Mamba state that the engine's events do not describe,
	// as under SGLang. Capacity is the most blocks that its device can hold. Engines report both, like ModelPath.
	UntrackedGroups bool   `json:"untracked_groups,omitempty"`
	Capacity        uint32 `json:"capacity_blocks,omitempty"`
	// UnindexedReason says why the index cannot take the engine of a stand-in. Discovery reports it, like ModelPath.
	UnindexedReason string `json:"unindexed_reason,omitempty"`
	// Maintainers says why the rank is registered, and changes in place like ModelPath. It has "operator" after
	// kvcluster register URL, or the comma-separated names of the routers and nodes that have it on their command line.
	Maintainers string `json:"maintainers,omitempty"`
}

// WithReportOf returns r with the fields of other that an engine reports about itself, and its maintainers. They are no
// settings: a cluster with FeatureModelPath changes them in place, and an older one ignores them.
func (r Registration) WithReportOf(other Registration) Registration {
	r.ModelPath = other.ModelPath
	r.UntrackedGroups = other.UntrackedGroups
	r.Capacity = other.Capacity
	r.UnindexedReason = other.UnindexedReason
	r.Maintainers = other.Maintainers
	return r
}

// Listener describes one rank of a worker.
type Listener struct {
	Registration
	Status       string   `json:"status"`
	Reader       string   `json:"reader,omitempty"` // the ingest node
	LastError    string   `json:"last_error,omitempty"`
	*Stream               // nil while no ingest node reports the rank; see Stats
	Degraded     string   `json:"degraded,omitempty"`
	Discovered   bool     `json:"discovered,omitempty"`
	Warnings     []string `json:"warnings,omitempty"`
	WarningKinds []string `json:"warning_kinds,omitempty"` // one per warning
	Notes        []string `json:"notes,omitempty"`         // recent events that need no action
	// ErrorKind classifies the cause of a failed or pending stream: wrong_socket, unknown_host, open_files or
	// index_failed. It is empty for other causes.
	ErrorKind string `json:"error_kind,omitempty"`
	// Clears is set only in the routing view. It counts the events that have cleared the rank's cache at its ingest node.
	// It is 0 while the rank holds blocks on its device, because the rank has then worked since its last clear.
	Clears uint64 `json:"clears,omitempty"`
	// Doubts says why the rank's scores may be wrong, as query responses do.
	Doubts []Doubt `json:"doubts,omitempty"`
	// Type is the kind of publisher in Mooncake's dialect, and otherwise may be RolePrefill or RoleDecode.
	// HashProfile is registered only in Mooncake's dialect.
	Type        string      `json:"type,omitempty"`
	HashProfile HashProfile `json:"hash_profile,omitzero"`
}

// HashProfile describes how an engine computes its block hashes.
type HashProfile struct {
	Strategy   string `json:"strategy"`
	Algorithm  string `json:"algorithm"`
	Seed       string `json:"python_hash_seed"`
	Projection string `json:"index_projection"`
}

// Stats returns the stream's counters, or zeros while no ingest node reports the rank.
func (l Listener) Stats() Stream {
	if l.Stream == nil {
		return Stream{}
	}
	return *l.Stream
}

// Stream holds a rank's counters since its current ingest node opened the stream.
type Stream struct {
	LastEventAgeMs *uint64           `json:"last_event_age_ms,omitempty"`
	Sequence       *uint64           `json:"sequence,omitempty"`
	Acknowledged   *uint64           `json:"acknowledged_sequence,omitempty"`
	Batches        uint64            `json:"batches"`
	Events         uint64            `json:"events"`
	Gaps           uint64            `json:"gaps"`
	Losses         uint64            `json:"losses"`
	Replays        uint64            `json:"replays"`
	Lives          uint64            `json:"lives"` // incarnations of the rank
	Orphans        uint64            `json:"orphan_blocks"`
	OrphanBytes    uint64            `json:"orphan_bytes"`
	Mismatches     uint64            `json:"block_size_mismatches"`
	Held           Blocks            `json:"held"`
	Rejected       map[string]uint64 `json:"rejected"` // events by reason
	LagUs          uint64            `json:"lag_us,omitempty"`
	// RecentlyShed is set for ten minutes after blocks were dropped for a memory limit.
	RecentlyShed bool `json:"recently_shed,omitempty"`
	// LackingBlocks estimates, meanwhile, how many of them the engine still holds.
	LackingBlocks uint64 `json:"lacking_blocks,omitempty"`
}

// The parties that can drain a worker. Each undoes only its own drain.
const (
	ByOperator  = "operator"
	ByDiscovery = "discovery"
)

// Drain is the response of POST /drain and POST /undrain: the worker's state afterwards.
type Drain struct {
	Instance    ID          `json:"instance_id"`
	Draining    bool        `json:"draining"`
	DrainedBy   []string    `json:"drained_by,omitempty"`
	DrainPeriod DrainPeriod `json:"drain_period,omitzero"`
}

// DrainPeriod is the time over which routers move the conversations of a drained worker. New conversations avoid the
// worker from the start. With the zero value, all move at once.
type DrainPeriod struct {
	Start int64 `json:"start_unix_ms"`
	End   int64 `json:"end_unix_ms"`
}

// TypePool is the Listener.Type of a pool: a cache tier that engines share. Its case does not matter.
const TypePool = "Mooncake"

// NoPool in Registration.Pool says that the engine uses no pool.
const NoPool ID = "none"

// DescribesPool reports whether a field is set that only a pool may have. Each of them implies TypePool.
func (r Registration) DescribesPool() bool {
	return r.PoolURL != "" || r.PoolModel != "" || r.PoolParts != 0 || r.PoolStandbys != ""
}

// IsPool reports whether the worker is a pool and not an engine.
func (w Worker) IsPool() bool {
	for _, l := range w.Listeners {
		if strings.EqualFold(l.Type, TypePool) {
			return true
		}
	}
	return false
}

// Pool returns the ID of the pool that the worker uses, NoPool, or "" if no rank states it.
// The ID need not be that of a registered worker.
func (w Worker) Pool() ID {
	for _, l := range w.Listeners {
		if l.Pool != "" && !l.Discovered {
			return l.Pool
		}
	}
	return ""
}

// ParseServingURL parses the base URL of an engine's HTTP API. It drops a trailing /v1,
// which OpenAI clients include. Credentials are refused because /workers shows the URL.
func ParseServingURL(text string) (*url.URL, error) {
	u, err := url.Parse(text)
	if err == nil && u.User != nil {
		return nil, fmt.Errorf("invalid serving URL for host %.200q: remove the credentials", u.Host)
	}
	if err != nil || !isBaseURL(u) {
		return nil, fmt.Errorf("invalid serving URL %.200q: expected http://host:port or https://host:port, optionally with a path", text)
	}
	u.Path = strings.TrimSuffix(strings.TrimRight(u.Path, "/"), "/v1")
	u.RawPath = ""
	return u, nil
}

func isBaseURL(u *url.URL) bool {
	isHTTP := u.Scheme == "http" || u.Scheme == "https"
	endsWithPath := u.RawQuery == "" && u.Fragment == ""
	return isHTTP && u.Hostname() != "" && endsWithPath
}
