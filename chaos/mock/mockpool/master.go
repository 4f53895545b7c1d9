// Package mockpool imitates a Mooncake 0.3.14 master and the engines that write to it, for tests. It opens no socket:
// the test supplies the publisher, and serves the Master's HTTP handler and its RPCs.
package mockpool

import (
	"fmt"
	"hash/maphash"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/vmihailenco/msgpack/v5"
)

const (
	// batchEvents is the most events in one of the master's batches.
	batchEvents = 64
	// WarmupKey begins the key of the object that each rank of SGLang stores at its start.
	WarmupKey   = "sglang_mooncake_store_warmup_key"
	warmupBytes = 4096
	objectBytes = 1 << 20
)

// Master is safe for concurrent use, once its exported fields are set. Its methods take the key of a tenant other than
// default in the form of InTenant.
type Master struct {
	Publish func(seq uint64, payload []byte)
	// OnList, if set, runs between the creation of a list of keys and its delivery.
	OnList func()

	order                  sync.Mutex        // keeps the batches in sequence
	mu                     sync.Mutex        // guards the fields below
	segments               map[string]string // by key
	seq                    uint64
	seed                   maphash.Seed
	silent                 bool
	broken                 bool
	lists                  int
	evicted                int
	tenants                map[string]bool // that have ever stored
	overQuota              map[string]int  // evicted bytes, by tenant
	mounts                 map[string]int  // by segment: how often it was unmounted, which changes its ID
	suspected              map[string]bool // by segment
	suspicions, recoveries int
}

// InTenant returns the name of a key in a tenant; "" = default.
func InTenant(tenant, key string) string {
	if tenant == "" {
		return key
	}
	return tenant + "\x00" + key
}

func cutTenant(name string) (tenant, key string) {
	if tenant, key, ok := strings.Cut(name, "\x00"); ok {
		return tenant, key
	}
	return "default", name
}

// Put stores objects in memory, in the segment "first".
func (m *Master) Put(keys ...string) { m.PutIn("first", keys...) }

// PutIn stores objects in a segment.
func (m *Master) PutIn(segment string, keys ...string) {
	m.change("stored", keys, func(key string) {
		m.segments[key] = segment
		m.mounts[segment] += 0
		tenant, _ := cutTenant(key)
		m.tenants[tenant] = true
	})
}

// Remove removes objects.
func (m *Master) Remove(keys ...string) {
	m.change("removed", keys, func(key string) { delete(m.segments, key) })
}

func (m *Master) change(eventType string, keys []string, apply func(key string)) {
	m.order.Lock()
	defer m.order.Unlock()
	for batch := range slices.Chunk(keys, batchEvents) {
		m.locked(func() {
			for _, key := range batch {
				apply(key)
			}
		})
		m.publish(Batch(eventType, "cpu", batch...))
	}
}

// publish needs m.order.
func (m *Master) publish(payload []byte) {
	m.mu.Lock()
	m.seq++
	seq, silent := m.seq, m.silent
	m.mu.Unlock()
	if !silent {
		m.Publish(seq, payload)
	}
}

// Clear announces that a tenant is empty, as the master does after it has removed the tenant's objects.
func (m *Master) Clear(tenant string) {
	var keys []string
	m.locked(func() { keys = slices.Sorted(maps.Keys(m.segments)) })
	m.Remove(slices.DeleteFunc(keys, func(key string) bool {
		of, _ := cutTenant(key)
		return of != tenant
	})...)
	m.order.Lock()
	defer m.order.Unlock()
	m.publish(encode([]map[string]any{{
		"event_type": "cleared", "type": "AllBlocksCleared", "tenant_id": tenant, "backend_id": "pool", "medium": nil, "dp_rank": 0,
	}}))
}

// Batch returns the payload with the events of some objects. eventType is stored or removed.
func Batch(eventType, medium string, keys ...string) []byte {
	var events []map[string]any
	for _, name := range keys {
		tenant, key := cutTenant(name)
		events = append(events, map[string]any{
			"event_type": eventType, "tenant_id": tenant, "backend_id": "pool", "medium": medium, "dp_rank": 0,
			"object_key": key, "seq_hashes": []uint64{}, "block_hashes": []uint64{}, "parent_hash": nil, "token_ids": nil,
		})
	}
	return encode(events)
}

func encode(events []map[string]any) []byte {
	payload, err := msgpack.Marshal([]any{time.Now().UnixMilli(), events, 0})
	if err != nil {
		panic(err) // the types are fixed
	}
	return payload
}

func (m *Master) locked(f func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.segments == nil {
		m.segments = map[string]string{}
		m.seed = maphash.MakeSeed()
		m.tenants = map[string]bool{}
		m.overQuota = map[string]int{}
		m.mounts = map[string]int{}
		m.suspected = map[string]bool{}
	}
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

// Unmount removes a segment with its objects, and publishes nothing. Its client then mounts a new one with the same name.
func (m *Master) Unmount(segment string) {
	m.locked(func() {
		maps.DeleteFunc(m.segments, func(_, in string) bool { return in == segment })
		m.mounts[segment]++
		delete(m.suspected, segment)
	})
}

// Suspect hides the objects of a segment whose client has fallen silent, or shows them again. It publishes nothing.
func (m *Master) Suspect(segment string, silent bool) {
	m.locked(func() {
		m.suspected[segment] = silent
		if silent {
			m.suspicions++
		} else {
			m.recoveries++
		}
	})
}

// segmentID differs between masters, as a real one's random IDs do.
func (m *Master) segmentID(name string) string {
	return fmt.Sprint(maphash.String(m.seed, name), "-", m.mounts[name])
}

func (m *Master) serves(key string) bool {
	return m.segments[key] != "" && !m.suspected[m.segments[key]]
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

// EvictForQuota is Evict for a tenant that has exceeded its quota, which only another metric counts.
func (m *Master) EvictForQuota(key string) {
	m.locked(func() {
		delete(m.segments, key)
		tenant, _ := cutTenant(key)
		m.overQuota[tenant] += objectBytes
	})
}

// Break makes the HTTP API fail as a standby's does, or work again.
func (m *Master) Break(broken bool) { m.locked(func() { m.broken = broken }) }

// Lists returns the number of lists that were requested.
func (m *Master) Lists() (n int) {
	m.locked(func() { n = m.lists })
	return n
}

// Has reports whether the pool has all the objects.
func (m *Master) Has(keys ...string) (all bool) {
	m.locked(func() { all = !slices.ContainsFunc(keys, func(key string) bool { return !m.serves(key) }) })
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
		case path == "/get_segments_detail":
			var segments []string
			for name := range m.mounts {
				segments = append(segments, fmt.Sprintf(`{"segment_name":%q,"segment_id":%q,"status":"OK"}`, name, m.segmentID(name)))
			}
			lines = []string{fmt.Sprintf(`{"total_segments":%d,"segments":[%s]}`, len(segments), strings.Join(segments, ","))}
		case path == "/get_all_segments":
			lines = slices.Collect(maps.Keys(m.mounts))
		case path == "/metrics":
			lines = m.metrics()
		case path == "/get_all_keys":
			m.lists++
			for key := range m.segments {
				if tenant, _ := cutTenant(key); tenant == "default" && m.serves(key) {
					lines = append(lines, key)
				}
			}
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

func (m *Master) metrics() []string {
	silent := 0
	for _, suspected := range m.suspected {
		if suspected {
			silent++
		}
	}
	lines := []string{
		"# TYPE master_evicted_key_count counter",
		fmt.Sprint("master_active_clients ", len(m.mounts)),
		fmt.Sprint("master_evicted_key_count ", m.evicted),
		fmt.Sprint("master_client_liveness_suspected_transitions_total ", m.suspicions),
		fmt.Sprint("master_client_liveness_recoveries_total ", m.recoveries),
		fmt.Sprint("master_client_liveness_suspected_clients ", silent),
	}
	if len(m.tenants) == 1 && m.tenants["default"] { // as without --enable_multi_tenants
		return lines
	}
	bytes := map[string]int{}
	for name := range m.segments {
		if tenant, key := cutTenant(name); strings.Contains(key, WarmupKey) {
			bytes[tenant] += warmupBytes
		} else {
			bytes[tenant] += objectBytes
		}
	}
	for tenant, evicted := range m.overQuota {
		lines = append(lines, fmt.Sprintf("mooncake_tenant_evict_bytes_total{tenant_id=%q} %d", tenant, evicted))
	}
	for tenant := range m.tenants {
		lines = append(lines, fmt.Sprintf("mooncake_tenant_quota_charged_bytes{tenant_id=%q} %d", tenant, bytes[tenant]))
	}
	return lines
}

// RoundTrip serves a request in memory.
func (m *Master) RoundTrip(r *http.Request) (*http.Response, error) {
	w := httptest.NewRecorder()
	m.ServeHTTP(w, r)
	return w.Result(), nil
}
