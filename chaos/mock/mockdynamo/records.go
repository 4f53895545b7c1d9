package mockdynamo

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"time"
)

// Listing describes a worker with one rank to discovery.
type Listing struct {
	Identity
	Namespace, Model   string // its component is "backend"
	BlockSize          int
	Endpoint, Recovery string // the addresses of its socket and its recovery server
}

type object = map[string]any

// Records returns the worker's records by key.
func (l Listing) Records() map[string]map[string]any {
	id := object{"namespace": l.Namespace, "component": "backend", "name": "generate"}
	scope, instance := object{"kind": "endpoint", "endpoint": id}, fmt.Sprintf("%s/backend/generate/%x", l.Namespace, l.Worker)
	publisher := fmt.Sprintf("namespace/%s/component/backend/endpoint/generate/topic/kv-events/%x", l.Namespace, l.Publisher)
	endpoint := func(name, path string) object {
		return object{"namespace": l.Namespace, "component": "backend", "endpoint": name, "instance_id": l.Worker,
			"transport": object{"tcp": l.Recovery + "/" + path}, "request_plane_codec": "msgpack"}
	}
	generate, recovery := endpoint("generate", "generate"), endpoint(filepath.Base(l.Path()), l.Path())
	generate["type"] = "Endpoint"
	return map[string]object{
		"instances/" + instance: generate,
		"mdc/" + instance: {"type": "Model", "namespace": l.Namespace, "component": "backend", "endpoint": "generate", "instance_id": l.Worker, "card_json": object{
			"display_name": l.Model, "slug": l.Model, "context_length": 0, "kv_cache_block_size": l.BlockSize, "migration_limit": 0,
			"model_type": "Chat | Completions", "model_input": "Tokens", "worker_type": "aggregated",
			"runtime_config": object{"data_parallel_start_rank": l.Rank, "data_parallel_size": 1, "enable_local_indexer": true, "kv_event_publishing_enabled": true},
		}},
		"event_channels/" + publisher: {"type": "EventChannel", "scope": scope, "topic": "kv-events", "instance_id": l.Publisher,
			"transport": object{"kind": "Zmq", "config": object{"endpoint": l.Endpoint}}},
		"event_sources/" + publisher: {"type": "EventSource", "scope": scope, "topic": "kv-events", "publisher_id": l.Publisher, "metadata": object{
			"kv_state_endpoint": id, "worker": object{"worker_id": l.Worker, "dp_rank": l.Rank}, "publisher_id": l.Publisher, "recovery_target": recovery,
		}},
	}
}

var escapeMore = strings.NewReplacer("-", "%2D", "_", "%5F", ".", "%2E")

// File returns the path of a record under file discovery.
func File(root, key string) string {
	bucket, name, _ := strings.Cut(key, "/")
	return filepath.Join(root, "v1", bucket, escapeMore.Replace(url.QueryEscape(name)))
}

// Write adds records to file discovery. They are dated a day ahead, so that they do not expire.
func Write(root string, records map[string]map[string]any) error {
	for key, record := range records {
		path, later := File(root, key), time.Now().Add(24*time.Hour)
		temporary := filepath.Join(filepath.Dir(path), ".tmp_"+filepath.Base(path))
		data, err := json.Marshal(record)
		err = errors.Join(err, os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(temporary, data, 0o600), os.Chtimes(temporary, later, later), os.Rename(temporary, path))
		if err != nil {
			return err
		}
	}
	return nil
}
