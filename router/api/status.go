package api

import (
	"fmt"
)

// Readiness is the response of GET /ready.
type Readiness struct {
	Ready       bool     `json:"ready"`
	Reason      string   `json:"reason,omitempty"`      // stable identifier for probes
	WaitingFor  string   `json:"waiting_for,omitempty"` // the reason as a sentence
	Unreachable []string `json:"unreachable,omitempty"` // members, with their addresses
}

// Starting is the response of every JSON route until the node has joined its cluster.
type Starting struct {
	Readiness
	Node           string `json:"node"`
	Version        string `json:"version"`
	WaitingSeconds uint64 `json:"waiting_seconds"`
	Error          string `json:"error,omitempty"` // set with HTTP 503
}

// FeatureNoFullReports in Status.Features means that all nodes apply Registration.NoFullReports.
const FeatureNoFullReports = "no_full_reports"

// FeatureDynamo in Status.Features means that all nodes can read the workers of Registration.DynamoPublisher.
const FeatureDynamo = "dynamo_publisher_id"

// FeaturePools in Status.Features means that all nodes apply Registration.Pool, PoolURL, PoolModel and PoolParts.
const FeaturePools = "pools"

// FeaturePoolStandbys in Status.Features means that all nodes apply Registration.PoolStandbys.
const FeaturePoolStandbys = "pool_standbys"

// FeatureModelPath in Status.Features means that all nodes apply Registration.ModelPath. They then also change that field
// and those of pools in place, when a rank is registered again.
const FeatureModelPath = "model_path"

// FeaturePulls in Status.Features means that all nodes apply Registration.PullAddress.
const FeaturePulls = "pull_address"

// FeatureGradualDrain in Status.Features means that all nodes apply the period of a drain.
const FeatureGradualDrain = "over_seconds"

// Status is the response of GET /status. Index and Queries describe the responding node;
// the worker and stream counts cover the whole cluster.
type Status struct {
	Readiness
	Node    string `json:"node"`
	Version string `json:"version"`
	// TLS means that the node serves HTTPS. A client behind a reverse proxy needs this to reach Member.HTTP.
	TLS bool `json:"tls,omitempty"`
	// Features lists the request fields that all nodes apply and that older versions ignore.
	Features []string `json:"features,omitempty"`
	// CannotLose names a node failure the cluster would not tolerate; empty if there is none.
	CannotLose    string         `json:"cannot_lose"`
	UptimeSeconds uint64         `json:"uptime_seconds"`
	WorkerGate    WorkerGate     `json:"worker_gate"`
	Models        int            `json:"models"`
	Listeners     map[string]int `json:"listeners"` // ranks by stream state
	Degraded      int            `json:"degraded_streams"`
	Warned        int            `json:"streams_with_warnings"`
	Index         Index          `json:"index"`
	Process       *Process       `json:"process,omitempty"`
	Cluster       *Cluster       `json:"cluster,omitempty"`  // nil on a standalone node
	Backlogs      []Backlog      `json:"backlogs,omitempty"` // of all nodes
	Problems      []Problem      `json:"problems"`           // most severe first
	Queries       Latency        `json:"query_latency"`      // of /query and /query_by_hash

	Matches *Matches `json:"matches,omitempty"` // nil without recent queries
	// Misses has the models whose hits have collapsed.
	Misses  []ModelMisses   `json:"misses,omitempty"`
	Routing *RoutingSummary `json:"routing,omitempty"` // nil without routers
	// RefusedWorkers names the entries of this node's --workers that are not registered, and the cause.
	RefusedWorkers string `json:"refused_workers,omitempty"`
	// OpenAccess comes only from nodes of release 1.2.
	OpenAccess *OpenAccess `json:"open_access,omitempty"`
	// Deployments has those of Dynamo, by name.
	Deployments []Deployment `json:"deployments,omitempty"`
	// QueryServersMissing means that a deployment's workers are alive, and all query servers that served it have stopped.
	QueryServersMissing bool `json:"query_servers_missing,omitempty"`
	// Activity covers the last five minutes, oldest first. It is present only if the request has activity=true.
	Activity []ActivitySample `json:"activity,omitempty"`
}

// ActivitySample describes 5 s of the responding node. Quantiles are in seconds, and 0 if nothing was measured.
type ActivitySample struct {
	AgeSeconds      uint64  `json:"age_seconds"`
	EventsPerSecond float64 `json:"events_per_second"`
	LagP50          float64 `json:"lag_p50_seconds,omitempty"`
	LagP99          float64 `json:"lag_p99_seconds,omitempty"`
	QueryP50        float64 `json:"query_p50_seconds,omitempty"`
	QueryP99        float64 `json:"query_p99_seconds,omitempty"`
	// MatchShare is that of Status.Matches at the time, from 0 to 1.
	MatchShare *float64 `json:"match_share,omitempty"`
}

// WorkerGate compares the registered workers with the number required for readiness.
type WorkerGate struct {
	Min     int `json:"min_initial_workers"`
	Workers int `json:"workers"`
}

// Process describes the resources of the responding node's process.
type Process struct {
	Resident    uint64 `json:"resident_bytes,omitempty"`     // includes the index; 0 if unknown
	MemoryLimit uint64 `json:"memory_limit_bytes,omitempty"` // of the container or service; 0 if none
	CPUs        int    `json:"cpus"`                         // GOMAXPROCS, as configured
	ThreadLimit int    `json:"thread_limit,omitempty"`       // the lower GOMAXPROCS while threads wait for cores; 0 if none
	PinnedCPUs  []int  `json:"pinned_cpus,omitempty"`        // the core of each lane, if lanes are pinned
	Placement
}

// Index describes the part of the index that one node holds.
type Index struct {
	Held        Blocks            `json:"held_blocks"`
	Distinct    uint64            `json:"distinct_blocks"`
	Chains      uint64            `json:"chains"`
	Frames      uint64            `json:"frames"`
	Faults      uint64            `json:"faults"`
	Bytes       map[string]uint64 `json:"bytes"` // by purpose
	Reserved    uint64            `json:"reserved_bytes"`
	Translators uint64            `json:"translators_bytes"`
	Limbo       uint64            `json:"limbo_bytes"`
	Lanes       []Lane            `json:"lanes"`
}

// Blocks counts blocks by tier name.
type Blocks map[string]uint64

// Total returns the sum over all tiers.
func (b Blocks) Total() (sum uint64) {
	for _, n := range b {
		sum += n
	}
	return sum
}

// Lane describes one writer goroutine of the index.
type Lane struct {
	Queued uint64 `json:"queued"`
	Busy   uint64 `json:"busy_ms"` // since the node started
	Frames uint64 `json:"frames"`
}

// Latency is a histogram of request durations since the node started.
type Latency struct {
	Count      uint64    `json:"count"`
	Bounds     []float64 `json:"bounds_seconds"`
	Cumulative []uint64  `json:"cumulative_counts"` // requests that took at most Bounds[i]
}

// Cluster summarizes the cluster as one node sees it.
type Cluster struct {
	ID        string `json:"id"`
	Leader    string `json:"leader"` // empty if unknown
	MapIndex  uint64 `json:"map_index"`
	LeaseHeld bool   `json:"lease_held"`
	MapAgeMs  uint64 `json:"map_age_ms"`
	Members   int    `json:"members"`
	Alive     int    `json:"alive"`
	Replicas  int    `json:"replicas"`
	Protocol  int    `json:"protocol,omitempty"` // the cluster's node protocol version
	// Balance is the fullest node's held blocks over its weighted share; 1 is even.
	Balance        float64  `json:"balance,omitempty"`
	Striped        int      `json:"striped_partitions"`
	OwnersPerQuery float64  `json:"owners_per_query"` // mean over this node's queries
	LogLag         uint64   `json:"log_lag"`
	Unready        int      `json:"unready_partitions"` // with too few in-sync replicas
	Unowned        int      `json:"unowned_partitions"` // with none
	Degraded       int      `json:"degraded_slots"`
	Unreadable     int      `json:"unreadable_slots"` // with an out-of-sync replica on this node
	Changes        int      `json:"changes"`
	Grace          uint64   `json:"grace_seconds"`       // delay before a dead node's replicas are rebuilt
	Strangers      []string `json:"strangers,omitempty"` // foreign nodes that use this cluster's name
	Stalled        string   `json:"stalled,omitempty"`   // this node's lane or event loop that makes no progress
	Disk           *Disk    `json:"disk,omitempty"`

	EventBalance float64 `json:"event_balance,omitempty"` // see the function EventBalance

	Machines   []Machine   `json:"machines,omitempty"`
	Shortfalls []Shortfall `json:"shortfalls,omitempty"`

	Zones    []Zone    `json:"zones,omitempty"`
	CutLinks []CutLink `json:"cut_links,omitempty"` // reported by this node and those that it reaches
	Isolated string    `json:"isolated,omitempty"`  // the cause, if this node is impaired while others are healthy
}

// Disk describes the file system of the data directory.
type Disk struct {
	Free    uint64 `json:"free_bytes"`
	Low     bool   `json:"low"`
	Full    bool   `json:"full,omitempty"`    // Raft entries cannot be stored
	Stalled bool   `json:"stalled,omitempty"` // a write of the Raft log makes no progress
	// DamagedSnapshot is the path of a snapshot that was discarded at a start in the last 10 minutes.
	DamagedSnapshot string `json:"damaged_snapshot,omitempty"`
	// SnapshotError is why the latest index snapshot could not be written.
	SnapshotError string `json:"snapshot_error,omitempty"`
}

// Placement describes where a node's threads run.
type Placement struct {
	Loops           int    `json:"loops,omitempty"`
	NUMANode        *int   `json:"numa_node,omitempty"`         // set while --numa-node binds the process
	UsableNUMANodes []int  `json:"usable_numa_nodes,omitempty"` // those on which its threads may run
	PlacementFault  string `json:"placement_fault,omitempty"`   // why --numa-node does not hold, with the remedy
}

// Advice says how a node that spans sockets can do better, and is empty for any other. Such a node works, so this is no Problem.
func (p Placement) Advice() string {
	if len(p.UsableNUMANodes) < 2 || p.PlacementFault != "" {
		return ""
	}
	return fmt.Sprintf("this node spans %d NUMA nodes; to keep memory local, run one on each with --numa-node N --per-socket", len(p.UsableNUMANodes))
}
