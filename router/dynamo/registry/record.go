// Package registry reads and writes the records of Dynamo's discovery, in files, etcd or Kubernetes.
//
// A Backend copies the records into a Table, and announces this process's endpoints. Follow runs on one
// goroutine, and Announce on a second one. Replace and a Table are safe for concurrent use.
package registry

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/netip"
	"strings"

	"github.com/tidwall/gjson"
)

// The values of Record.Type.
const (
	Endpoint = "Endpoint"
	Model    = "Model"
	Source   = "EventSource"
	Channel  = "EventChannel"
)

// Record has the fields that an indexer needs from all types of record. It is immutable.
type Record struct {
	Type      string `json:"type"`
	Namespace string `json:"namespace"` // of an Endpoint or a Model, as are Component and Endpoint
	Component string `json:"component"`
	Endpoint  string `json:"endpoint"`
	// InstanceID is a worker or an indexer, and in a Channel the publisher.
	InstanceID uint64    `json:"instance_id"`
	Transport  Transport `json:"transport"`
	Codec      string    `json:"request_plane_codec,omitempty"`
	Note       Note      `json:"kvcluster,omitzero"`

	Card    Card   `json:"card_json,omitzero"`
	Adapter string `json:"model_suffix,omitempty"` // set if the card is an adapter's

	Topic     string         `json:"topic,omitempty"` // of a Source or a Channel
	Scope     Scope          `json:"scope,omitzero"`
	Publisher uint64         `json:"publisher_id,omitempty"`
	Metadata  SourceMetadata `json:"metadata,omitzero"`

	lease, revision int64 // in etcd
	owner           Owner // of its file
}

// Transport is the address of an Endpoint (TCP) or a Channel (Kind and Config).
type Transport struct {
	TCP    string `json:"tcp,omitempty"` // host:port/path
	Kind   string `json:"kind,omitempty"`
	Config struct {
		Endpoint string `json:"endpoint"`
	} `json:"config,omitzero"`
}

// Card describes the model of one worker.
type Card struct {
	Name       string `json:"display_name"`
	BlockSize  uint32 `json:"kv_cache_block_size"`
	WorkerType string `json:"worker_type"`
	Runtime    struct {
		FirstRank  uint32      `json:"data_parallel_start_rank"`
		Ranks      uint32      `json:"data_parallel_size"`
		Publishes  *bool       `json:"kv_event_publishing_enabled"`
		EventScope *EndpointID `json:"kv_state_endpoint"`        // nil = the card's own endpoint
		Eagle      bool        `json:"enable_eagle"`             // the hashes cover one token after each block
		Lookahead  uint32      `json:"kv_hash_lookahead_tokens"` // the tokens that they cover, if those are several
		Data       struct {
			Speculation Speculation `json:"spec_decode"`
		} `json:"runtime_data"`
	} `json:"runtime_config"`
}

// Speculation is a worker's method of speculative decoding, or "".
type Speculation string

// UnmarshalJSON accepts any value, because each engine defines its own runtime data.
func (s *Speculation) UnmarshalJSON(data []byte) error {
	*s = Speculation(gjson.GetBytes(data, "method").Str)
	return nil
}

// EndpointID names an endpoint of all instances of a component.
type EndpointID struct {
	Namespace string `json:"namespace"`
	Component string `json:"component"`
	Name      string `json:"name"`
}

// Scope is the endpoint whose events a Source publishes.
type Scope struct {
	Endpoint EndpointID `json:"endpoint"`
}

// SourceMetadata names the rank behind a Source.
type SourceMetadata struct {
	Worker struct {
		ID   uint64 `json:"worker_id"`
		Rank uint32 `json:"dp_rank"`
	} `json:"worker"`
	Recovery *Record `json:"recovery_target"` // nil = the worker keeps no index of its own
}

// Key returns the key of an Endpoint within its bucket.
func (r *Record) Key() string {
	return fmt.Sprintf("%s/%s/%s/%x", r.Namespace, r.Component, r.Endpoint, r.InstanceID)
}

// host returns the IP address of an Endpoint or a Channel. The record may be nil.
func (r *Record) host() (netip.Addr, bool) {
	if r == nil {
		return netip.Addr{}, false
	}
	address, _, _ := strings.Cut(cmp.Or(r.Transport.TCP, strings.TrimPrefix(r.Transport.Config.Endpoint, "tcp://")), "/")
	at, err := netip.ParseAddrPort(address)
	return at.Addr().Unmap(), err == nil
}

// KeyOf returns the place of an Endpoint in a back end whose records move.
func KeyOf(r *Record) Key { return Key{Bucket: endpointBucket, Name: r.Key()} }

func (r *Record) encode() []byte {
	b, _ := json.Marshal(r) // has only strings and integers
	return b
}

const endpointBucket = "instances"

// buckets maps the directories and key prefixes to the fields of a Kubernetes resource.
var buckets = map[string]string{
	endpointBucket:   "endpoints",
	"mdc":            "model_cards",
	"event_sources":  "event_sources",
	"event_channels": "event_channels",
	storedBucket:     storedBucket,
}

// matters reports whether an indexer needs the record under a key.
func matters(bucket, key string) bool {
	switch bucket {
	case endpointBucket:
		return strings.Contains(key, "/kv_indexer_")
	case "mdc", storedBucket:
		return true
	case "event_channels": // the other two show requests that change no cache
		return strings.Contains(key, "/kv-events/") || strings.Contains(key, "/kv_metrics/") || strings.Contains(key, "/active_sequences_events/")
	}
	return buckets[bucket] != "" && strings.Contains(key, "/kv-events/")
}

// maxRecord limits a record, in bytes. Cards have a few kilobytes, and etcd allows 1.5 MiB.
const maxRecord = 4 << 20

// Unreadable is the Type of a record that cannot be parsed. Its Endpoint has the reason.
const Unreadable = "Unreadable"

func parse(data []byte) *Record {
	r := new(Record)
	if len(data) > maxRecord {
		return &Record{Type: Unreadable, Endpoint: fmt.Sprintf("it exceeds %d MiB", maxRecord>>20)}
	}
	if err := json.Unmarshal(data, r); err != nil {
		return &Record{Type: Unreadable, Endpoint: err.Error()}
	}
	return r
}

// PresenceEndpoint names the record by which a query server is known even while it gets no queries. Dynamo ignores it.
const PresenceEndpoint = "kv_indexer_kvcluster"

// State is that of a query server in one component.
type State string

// The states.
const (
	Loading  State = "loading"  // its nodes lack some of the workers' caches
	Loaded   State = "loaded"   // it can take records
	Stopping State = "stopping" // it gives up its records
	// LockedOut has got no queries while other indexers did.
	LockedOut State = "locked_out"

	// A shadow gets records only after a switch.
	ShadowLoading State = "shadow_loading"
	ShadowLoaded  State = "shadow_loaded"
)

// Reach says whether frontends have reached a query server.
type Reach string

// The values of Reach.
const (
	Unconfirmed Reach = "unconfirmed"
	Confirmed   Reach = "confirmed" // it has served a frontend since it last got a record
)

// Note is what kvcluster adds to an Endpoint record. Dynamo ignores it, and writes none.
type Note struct {
	// In a presence record:
	State State  `json:"state,omitempty"`
	Name  string `json:"name,omitempty"` // the query server's host name and port
	Reach Reach  `json:"reach,omitempty"`

	// In a record that leads to a query server:
	Holder  uint64 `json:"holder,omitempty"`  // the instance ID of its presence record
	Interim bool   `json:"interim,omitempty"` // that query server yields to the fallback while it loads; a forced switch leaves it unset
	Origin  Target `json:"origin,omitzero"`   // the indexer of Dynamo that it led to; written until release 1.0

	// In a record that leads to Dynamo's indexer:
	Chosen bool `json:"chosen,omitempty"` // a switch chose this indexer; written until release 1.0

	// In a Fallback:
	Owner Owner `json:"owner,omitempty"` // of the file that it was copied from

	Side Side `json:"side,omitempty"` // of a Choice
}

// Target is the process that an Endpoint record leads to.
type Target struct {
	TCP   string `json:"tcp"`
	Codec string `json:"codec"`
	Lease int64  `json:"lease"` // in etcd, where the record expires with that process
	Owner Owner  `json:"owner,omitempty"`
}

// Target returns where an Endpoint leads.
func (r *Record) Target() Target { return Target{r.Transport.TCP, r.Codec, r.lease, r.owner} }

// LeadingTo returns the same instance of an Endpoint with another target and note.
func (r *Record) LeadingTo(t Target, note Note) *Record {
	next := *r
	next.Transport = Transport{TCP: t.TCP}
	next.Codec = t.Codec
	next.lease = t.Lease
	next.owner = t.Owner
	next.Note = note
	return &next
}

// Two types of record outlive kvcluster's processes, and Dynamo reads neither.
const (
	// Choice names the indexer that a deployment was last switched to.
	Choice = "Choice"
	// Fallback is the Endpoint of an indexer of Dynamo, as it was before a query server took it. It has that indexer's lease in etcd,
	// and is in that indexer's resource in Kubernetes.
	Fallback = "Fallback"
)

const storedBucket = "kvcluster"

// Side is one of the two kinds of indexer.
type Side string

// The sides.
const (
	KVCluster Side = "kvcluster"
	Dynamo    Side = "dynamo"
)

// NewChoice returns a Choice and its place.
func NewChoice(deployment string, side Side) (Key, *Record) {
	key := Key{Bucket: storedBucket, Name: "choice/" + deployment}
	return key, &Record{Type: Choice, Namespace: deployment, Note: Note{Side: side}}
}

// NewFallback returns the Fallback for the Endpoint at key, and its place.
func NewFallback(key Key, endpoint *Record) (Key, *Record) {
	r := endpoint.LeadingTo(endpoint.Target(), Note{Owner: endpoint.owner})
	r.Type = Fallback
	return Key{Resource: key.Resource, Bucket: storedBucket, Name: "fallback/" + r.Key()}, r
}

// Restored returns the Endpoint of the Fallback at key, and the place where its indexer had announced it.
func (r *Record) Restored(key Key) (Key, *Record) {
	endpoint := r.LeadingTo(r.Target(), Note{})
	endpoint.Type = Endpoint
	return Key{Resource: key.Resource, Bucket: endpointBucket, Name: r.Key()}, endpoint
}
