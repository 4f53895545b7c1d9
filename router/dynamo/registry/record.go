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
		EventScope *EndpointID `json:"kv_state_endpoint"` // nil = the card's own endpoint
		Eagle      bool        `json:"enable_eagle"`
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
