package e2e

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/mock/mockpool"
	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/event/encode"
	"github.com/kvcluster/kvcluster/indexer/event/enginehash"
	"github.com/kvcluster/kvcluster/transport"
)

// mockMaster is a mockpool.Master on loopback.
type mockMaster struct {
	mockpool.Master
	t         testing.TB
	sockets   transport.Network
	publisher transport.Publisher
	server    *httptest.Server
	url       string
}

func newMockMaster(t testing.TB) *mockMaster {
	m := &mockMaster{t: t, sockets: newSockets(t)}
	m.open("tcp://127.0.0.1:*")
	t.Cleanup(func() { _ = m.publisher.Close() })
	m.Publish = func(seq uint64, payload []byte) {
		if err := m.publisher.Publish("", seq, payload); err != nil {
			t.Error(err)
		}
	}
	m.server = httptest.NewServer(&m.Master)
	t.Cleanup(m.server.Close)
	m.url = m.server.URL
	return m
}

func (m *mockMaster) open(endpoint string) {
	await(m.t, 10*time.Second, func() string {
		var err error
		if m.publisher, err = m.sockets.NewPublisher(transport.PublisherConfig{Endpoint: endpoint}); err != nil {
			return err.Error()
		}
		return ""
	})
}

// register registers the pool for a model, under the model's name. fields are further pairs of a name and a value.
func (m *mockMaster) register(url, model string, fields ...any) {
	body := map[string]any{"instance_id": model, "model_name": model, "type": "Mooncake", "block_size": blockTokens, "endpoint": m.publisher.Endpoint()}
	for pair := range slices.Chunk(fields, 2) {
		body[pair[0].(string)] = pair[1]
	}
	if status, text := call(m.t, "POST", url+"/register", body, nil); status != 201 {
		m.t.Fatalf("register: %d %s", status, text)
	}
}

// pooledBlocks returns the blocks that a response credits to a model's pool, and whether it is marked.
func pooledBlocks(url, model string, prompt []uint32) (blocks int, marked bool) {
	r, err := tryQuery(url, model, prompt)
	return r.Instances[model].CPU / blockTokens, err != nil || r.Partial || r.Stale
}

// awaitLookup waits until the unmarked scores of prompts are those of the engine's own lookup.
func (m *mockMaster) awaitLookup(t *testing.T, url string, w mockpool.Writer, prompts ...[]uint32) {
	t.Helper()
	await(t, 30*time.Second, func() string {
		problem := ""
		for i, prompt := range prompts {
			if got, marked := pooledBlocks(url, w.Model, prompt); marked || got != w.Lookup(&m.Master, prompt) {
				problem = fmt.Sprintf("prompt %d of %s scores %d blocks, marked %v; want %d", i, w.Model, got, marked, w.Lookup(&m.Master, prompt))
			}
		}
		return problem
	})
}

// Three models share a pool.
func TestPoolCountsLoadableBlocks(t *testing.T) {
	url, m := startNode(t, nil), newMockMaster(t)
	one := mockpool.Writer{Model: "one", Ranks: 1, BlockSize: blockTokens}
	two := mockpool.Writer{Model: "two", Ranks: 2, BlockSize: blockTokens}
	sglang := mockpool.Writer{Model: "sglang", Ranks: 2, BlockSize: blockTokens, SGLang: true}
	for _, w := range []mockpool.Writer{one, two, sglang} {
		m.register(url, w.Model, "pool_url", m.url)
		await(t, 30*time.Second, func() string {
			m.Put(w.Keys(makePrompt(0, 0, 1, 0))...)
			if listenerOf(t, url, w.Model).Events == 0 {
				return "no event has arrived"
			}
			return ""
		})
	}
	// A last prompt shows that the earlier events and queries have taken effect.
	check := func(t *testing.T, w mockpool.Writer, family int, prompt []uint32) {
		for branch := range 2 {
			pooledBlocks(url, w.Model, prompt)
			last := makePrompt(family, 1+branch, 2, 0)
			m.Put(w.Keys(last)...)
			m.awaitLookup(t, url, w, last)
		}
		m.awaitLookup(t, url, w, prompt)
	}
	t.Run("another model", func(t *testing.T) {
		prompt := makePrompt(1, 0, 4, 0)
		m.Put(two.Keys(prompt)...)
		check(t, one, 1, prompt)
	})
	t.Run("one of two ranks", func(t *testing.T) {
		prompt := makePrompt(2, 0, 4, 0)
		for _, keys := range two.Blocks(prompt) {
			m.Put(keys[0])
		}
		check(t, two, 2, prompt)
	})
	t.Run("SGLang", func(t *testing.T) {
		prompt := makePrompt(3, 0, 4, 0)
		m.Put(sglang.Keys(prompt)...)
		check(t, sglang, 3, prompt)
	})
}

// Two masters have the same objects and the same HTTP port. The first one dies, and the second leads.
func TestPoolFailsOverToAStandbyMaster(t *testing.T) {
	url, m := startNode(t, nil), newMockMaster(t)
	w := mockpool.Writer{Model: "pooled", Ranks: 1, BlockSize: blockTokens}
	listener, err := net.Listen("tcp", strings.Replace(m.url, "http://127.0.0.1", "127.0.0.2", 1))
	if err != nil {
		t.Fatal(err)
	}
	var leads atomic.Bool
	standby := &httptest.Server{Listener: listener, Config: &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if leads.Load() {
			m.ServeHTTP(w, r)
		} else {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	})}}
	standby.Start()
	defer standby.Close()
	second, err := m.sockets.NewPublisher(transport.PublisherConfig{Endpoint: "tcp://127.0.0.2:*"})
	if err != nil {
		t.Fatal(err)
	}
	before, after := makePrompt(1, 0, 4, 0), makePrompt(2, 0, 4, 0)
	m.Put(w.Keys(before)...)
	m.register(url, w.Model, "pool_url", m.url, "pool_standbys", second.Endpoint())
	m.awaitLookup(t, url, w, before)

	m.server.Close()
	_ = m.publisher.Close()
	m.publisher = second
	m.FailOver()
	m.Remove(w.Blocks(before)[2]...)
	leads.Store(true)
	m.awaitLookup(t, url, w, before)
	m.Put(w.Keys(after)...)
	m.awaitLookup(t, url, w, after)
}

// poolTraffic queries the pool's prompts at all nodes, and counts unmarked scores that differ from the expected ones.
type poolTraffic struct {
	want                     []atomic.Int64 // by prompt; -1 = it is changing
	exact, low, high, marked atomic.Int64
}

func (p *poolTraffic) run(ctx context.Context, urls []string, model string, prompts [][]uint32) {
	for i := 0; ctx.Err() == nil; i++ {
		n := i % len(prompts)
		want := p.want[n].Load()
		got, marked := pooledBlocks(urls[i%len(urls)], model, prompts[n])
		switch {
		case marked:
			p.marked.Add(1)
		case want < 0 || want != p.want[n].Load():
		case int64(got) > want:
			p.high.Add(1)
		case int64(got) < want:
			p.low.Add(1)
		default:
			p.exact.Add(1)
		}
		time.Sleep(2 * time.Millisecond)
	}
}

// Queries run during each fault. Half of the prompts are not among them, and no engine holds those: only the pool's
// claims know their tokens, so their first query after a fault must be exact.
func TestPoolOutlivesFaults(t *testing.T) {
	testtier.System.Require(t)
	overlap(t, mostlyIdle)
	c, m := startCluster(t, 3), newMockMaster(t)
	c.awaitFaultTolerant()
	w := mockpool.Writer{Model: "pooled", Ranks: 2, BlockSize: blockTokens}
	var prompts [][]uint32
	for i := range 80 {
		prompts = append(prompts, makePrompt(i/4, i%4, 24, 8))
		m.Put(w.Keys(prompts[i])...)
	}
	held, quiet := prompts[:40], prompts[40:]
	holdPrompts(t, c.anyURL(), w, "engine", len(held), func(i int) []uint32 { return held[i] })
	firstQueriesAreExact := func(fault string, prompts [][]uint32) {
		t.Helper()
		for i, prompt := range prompts {
			if got, marked := pooledBlocks(c.anyURL(), w.Model, prompt); !marked && got != w.Lookup(&m.Master, prompt) {
				t.Errorf("%s: prompt %d scores %d blocks, want %d", fault, i, got, w.Lookup(&m.Master, prompt))
			}
		}
	}

	m.register(c.anyURL(), w.Model, "pool_url", m.url)
	m.awaitLookup(t, c.anyURL(), w, held[0])
	firstQueriesAreExact("late start", held)
	m.awaitLookup(t, c.anyURL(), w, prompts...)

	// A new ingest node inherits the blocks after one that was stored again as loose ones.
	again := quiet[len(quiet)-1]
	for _, change := range []func(...string){m.Remove, m.Put} {
		change(w.Blocks(again)[12]...)
		m.awaitLookup(t, c.anyURL(), w, again)
	}

	traffic := &poolTraffic{want: make([]atomic.Int64, len(held))}
	for i := range held {
		traffic.want[i].Store(24)
	}
	ctx, stop := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer stop()
	urls := c.urls()
	wg.Go(func() { traffic.run(ctx, urls, w.Model, held) })

	ingestNode := func() string { return listenerOf(t, c.anyURL(), w.Model).Reader }
	for i, fault := range []struct {
		name   string
		inject func(change func())
	}{
		{"gap", func(change func()) {
			m.Lose(change)
			m.Put(w.Keys(makePrompt(99, 0, 1, 0))...)
		}},
		{"the master's failover", func(change func()) {
			endpoint := m.publisher.Endpoint()
			_ = m.publisher.Close()
			m.Lose(change)
			m.FailOver()
			m.open(endpoint)
		}},
		{"node restart", func(change func()) {
			name := ingestNode()
			p := c.nodes[name]
			c.signal(name, syscall.SIGTERM)
			change()
			if err := p.Wait(time.Minute); err != nil {
				t.Fatal(err)
			}
			c.start(name)
			c.awaitBalanced(3)
		}},
		{"node kill", func(change func()) {
			c.kill(ingestNode())
			change()
		}},
	} {
		changed := 4 * i // the last blocks belong to one prompt each
		traffic.want[changed].Store(-1)
		began := time.Now()
		fault.inject(func() {
			m.Remove(w.Blocks(held[changed])[20][1], w.Blocks(quiet[changed])[12][0])
		})
		m.awaitLookup(t, c.anyURL(), w, held[changed], held[changed+1])
		t.Logf("%s: exact and unmarked after %v", fault.name, time.Since(began).Round(time.Millisecond))
		firstQueriesAreExact(fault.name, quiet)
		for _, url := range c.urls() {
			m.awaitLookup(t, url, w, prompts...)
		}
		traffic.want[changed].Store(20)
	}
	m.Remove(w.Blocks(again)[18]...)
	m.awaitLookup(t, c.anyURL(), w, again)
	m.Put(w.Blocks(again)[18]...)
	m.awaitLookup(t, c.anyURL(), w, again)
	summary := fmt.Sprintf("%d exact, %d too low, %d too high, %d marked or failed", traffic.exact.Load(), traffic.low.Load(), traffic.high.Load(), traffic.marked.Load())
	if t.Log(summary); traffic.low.Load()+traffic.high.Load() > 0 || traffic.exact.Load() == 0 {
		t.Error("unmarked scores during the faults: " + summary)
	}
}

// holdPrompts registers an engine that has computed some prompts, with vLLM's default hashes.
func holdPrompts(t testing.TB, url string, w mockpool.Writer, instance string, prompts int, prompt func(int) []uint32) {
	publisher, err := newSockets(t).NewPublisher(transport.PublisherConfig{Endpoint: "tcp://127.0.0.1:*", ReplayEndpoint: "tcp://127.0.0.1:*"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = publisher.Close() })
	call(t, "POST", url+"/register", map[string]any{
		"instance_id": instance, "model_name": w.Model, "block_size": w.BlockSize,
		"endpoint": publisher.Endpoint(), "replay_endpoint": publisher.ReplayEndpoint(),
	}, nil)
	for i := range prompts {
		tokens := prompt(i)
		hashes := enginehash.AppendPickled(nil, enginehash.DefaultSeed, "", tokens, w.BlockSize)
		event := encode.Event{Kind: event.Stored, Group: -1, Hashes: hashes, Tokens: tokens, BlockSize: uint32(w.BlockSize)}
		batch := encode.Batch{Time: float64(time.Now().UnixNano()) / 1e9, Events: []encode.Event{event}}
		if err := publisher.Publish("", uint64(i), encode.Append(nil, encode.VLLMMap, &batch)); err != nil {
			t.Fatal(err)
		}
	}
	last := prompt(prompts - 1)
	await(t, time.Minute, func() string {
		if r, err := tryQuery(url, w.Model, last); err != nil || r.Instances[instance].GPU < len(last) {
			return fmt.Sprintf("the engine's blocks are missing: %+v, %v", r, err)
		}
		return ""
	})
}
