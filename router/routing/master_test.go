package routing_test

import (
	"fmt"
	"log/slog"
	"path/filepath"
	"sync"
	"testing"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/kvcluster/kvcluster/indexer/event/enginehash"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/routing/routingtest"
	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/zmq"
)

const masterBlock = 16

// master is a Mooncake master that holds vLLM's objects of model m.
type master struct {
	*testing.T
	id string

	mu      sync.Mutex
	events  transport.Publisher
	batches uint64
	keys    map[string]bool
}

// startMaster registers a master as release 1.0 documents it, and returns once the node reads its events. Its endpoint
// has no host, on which the node would look for an HTTP port.
func startMaster(t *testing.T, index, id string) *master {
	network := checked(zmq.New(zmq.Config{Logger: slog.New(slog.DiscardHandler)}))
	m := &master{T: t, id: id, keys: map[string]bool{}}
	m.events = checked(network.NewPublisher(transport.PublisherConfig{Endpoint: "ipc://" + filepath.Join(t.TempDir(), "m")}))
	t.Cleanup(func() {
		m.events.Close()
		network.Close()
	})
	nodes := checked(client.New(index, routingtest.Timeout))
	defer nodes.Close()
	registration := map[string]any{"instance_id": id, "type": "Mooncake", "model_name": "m", "block_size": masterBlock, "endpoint": m.events.Endpoint()}
	if err := nodes.Post(t.Context(), "/register", registration, nil); err != nil {
		t.Fatal(err)
	}
	routingtest.Await(t, "true", func() string {
		m.publish([]any{})
		for _, w := range checked(nodes.Workers(t.Context())) {
			if string(w.Instance) == id && w.Listeners["0"].Stats().Batches > 0 {
				return "true"
			}
		}
		return "the node has read no batch"
	})
	return m
}

func (m *master) publish(events []any) {
	if err := m.events.Publish("", m.batches, checked(msgpack.Marshal([]any{1, events, 0}))); err != nil {
		m.Error(err)
	}
	m.batches++
}

// objectKeys returns the key of each whole block.
func objectKeys(prompt []uint32, salt string) (keys []string) {
	hasher := enginehash.NewVLLM(enginehash.DefaultSeed)
	digest := hasher.Root()
	var extra []enginehash.Key
	if salt != "" {
		extra = append(extra, enginehash.SaltKey(salt))
	}
	for ; len(prompt) >= masterBlock; prompt = prompt[masterBlock:] {
		digest = hasher.Block(&digest, prompt[:masterBlock], extra)
		keys = append(keys, fmt.Sprintf("m@tp_rank:0@pcp0@dcp0@layers:0-31@group:0@%x", digest))
		extra = nil
	}
	return keys
}

// put stores a prompt, and returns the leading tokens that the pool held before.
func (m *master) put(prompt []uint32, salt string) (held int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	var events []any
	for _, key := range objectKeys(prompt, salt) {
		if m.keys[key] {
			held += masterBlock
			continue
		}
		m.keys[key] = true
		events = append(events, map[string]any{"event_type": "stored", "type": "BlockStored", "medium": "cpu", "backend_id": m.id, "object_key": key})
	}
	if events != nil {
		m.publish(events)
	}
	return held
}
