// Package mockpool imitates a Mooncake 0.3.14 master and the engines that write to it, for tests. It opens no socket:
// the test supplies the publisher, and serves the Master's HTTP handler.
package mockpool

import (
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/vmihailenco/msgpack/v5"
)

// batchEvents is the most events in one of the master's batches.
const batchEvents = 64

// Master is safe for concurrent use, once its exported fields are set.
type Master struct {
	Publish func(seq uint64, payload []byte)
	// OnList, if set, runs between the creation of a list of keys and its delivery.
	OnList func()

	order    sync.Mutex        // keeps the batches in sequence
	mu       sync.Mutex        // guards the fields below
	segments map[string]string // by key
	seq      uint64
	silent   bool
	broken   bool
	lists    int
	evicted  int
}

// Put stores objects in memory, in the segment "first".
func (m *Master) Put(keys ...string) { m.PutIn("first", keys...) }

// PutIn stores objects in a segment.
func (m *Master) PutIn(segment string, keys ...string) {
	m.change("stored", keys, func(key string) { m.segments[key] = segment })
}

// Remove removes objects.
func (m *Master) Remove(keys ...string) {
	m.change("removed", keys, func(key string) { delete(m.segments, key) })
}

func (m *Master) change(eventType string, keys []string, apply func(key string)) {
	m.order.Lock()
	defer m.order.Unlock()
	for batch := range slices.Chunk(keys, batchEvents) {
		m.mu.Lock()
		if m.segments == nil {
			m.segments = map[string]string{}
		}
		for _, key := range batch {
			apply(key)
		}
		m.seq++
		seq, silent := m.seq, m.silent
		m.mu.Unlock()
		if !silent {
			m.Publish(seq, Batch(eventType, "cpu", batch...))
		}
	}
}

// Batch returns the payload with the events of some objects. eventType is stored or removed.
func Batch(eventType, medium string, keys ...string) []byte {
	var events []map[string]any
	for _, key := range keys {
		events = append(events, map[string]any{
			"event_type": eventType, "tenant_id": "default", "backend_id": "pool", "medium": medium, "dp_rank": 0,
			"object_key": key, "seq_hashes": []uint64{}, "block_hashes": []uint64{}, "parent_hash": nil, "token_ids": nil,
		})
	}
	payload, err := msgpack.Marshal([]any{time.Now().UnixMilli(), events, 0})
	if err != nil {
		panic(err) // the types are fixed
	}
	return payload
}

func (m *Master) locked(f func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	f()
}

// Lose runs changes whose batches are numbered and not delivered.
func (m *Master) Lose(changes func()) {
	m.locked(func() { m.silent = true })
	changes()
	m.locked(func() { m.silent = false })
}

// FailOver begins the sequence again, as a standby with the same objects does. The test reconnects the publisher.
func (m *Master) FailOver() { m.locked(func() { m.seq = 0 }) }

// Unmount removes a segment with its objects, and publishes nothing.
func (m *Master) Unmount(segment string) {
	m.locked(func() { maps.DeleteFunc(m.segments, func(_, in string) bool { return in == segment }) })
}

// Evict removes objects, and publishes nothing.
func (m *Master) Evict(keys ...string) {
	m.locked(func() {
		for _, key := range keys {
			delete(m.segments, key)
		}
		m.evicted += len(keys)
	})
}

// Break makes the HTTP API fail, or work again.
func (m *Master) Break(broken bool) { m.locked(func() { m.broken = broken }) }

// Lists returns the number of lists that were requested.
func (m *Master) Lists() (n int) {
	m.locked(func() { n = m.lists })
	return n
}

// Has reports whether the pool has all the objects.
func (m *Master) Has(keys ...string) (all bool) {
	m.locked(func() { all = !slices.ContainsFunc(keys, func(key string) bool { return m.segments[key] == "" }) })
	return all
}

// ServeHTTP serves the routes of the master's metrics port that kvcluster uses.
func (m *Master) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var lines []string
	status := http.StatusOK
	m.locked(func() {
		switch path := r.URL.Path; {
		case m.broken:
			status = http.StatusServiceUnavailable
		case path == "/kv_events/status":
			lines = []string{fmt.Sprintf(`{"enabled":true,"published_batches":%d,"dropped_events":0}`, m.seq)}
		case path == "/get_all_segments":
			lines = slices.Compact(slices.Sorted(maps.Values(m.segments)))
			lines = append(lines, "first")
		case path == "/metrics":
			lines = []string{"# TYPE master_evicted_key_count counter", fmt.Sprint("master_evicted_key_count ", m.evicted)}
		case path == "/get_all_keys":
			m.lists++
			lines = slices.Collect(maps.Keys(m.segments))
		default:
			status = http.StatusNotFound
		}
	})
	if r.URL.Path == "/get_all_keys" && m.OnList != nil {
		m.OnList()
	}
	w.WriteHeader(status)
	_, _ = w.Write([]byte(strings.Join(append(lines, ""), "\n")))
}

// RoundTrip serves a request in memory.
func (m *Master) RoundTrip(r *http.Request) (*http.Response, error) {
	w := httptest.NewRecorder()
	m.ServeHTTP(w, r)
	return w.Result(), nil
}
