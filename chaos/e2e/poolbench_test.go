package e2e

import (
	"bufio"
	"flag"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/mock/mockpool"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

var poolBlocks = flag.Int("pool-blocks", 10_000_000, "blocks in BenchmarkPoolMemory")

// randomPrompt returns the same prompt for the same number.
func randomPrompt(number, tokens int) []uint32 {
	rnd := rand.New(rand.NewPCG(uint64(number), 1))
	prompt := make([]uint32, tokens)
	for i := range prompt {
		prompt[i] = rnd.Uint32N(128_000)
	}
	return prompt
}

// startSingle starts a cluster of one process.
func startSingle(b *testing.B) (*nodeProcess, *client.Client) {
	bin, err := buildOnce()
	if err != nil {
		b.Fatal(err)
	}
	c := &processes{tb: b, dir: b.TempDir(), bin: bin, nodes: map[string]*nodeProcess{}}
	b.Cleanup(c.stop)
	p := c.start("n1", "--snapshot-every", "24h") // a snapshot takes memory and CPU, at a time that differs between the sides
	c.awaitReady("n1")
	cl, err := client.New(p.url, time.Minute)
	if err != nil {
		b.Fatal(err)
	}
	return p, cl
}

// registerListedPool registers a pool whose list has the keys of some prompts, and waits for its reload.
func registerListedPool(b *testing.B, url string, w mockpool.Writer, prompts int, prompt func(int) []uint32) {
	m := newMockMaster(b)
	mux := http.NewServeMux()
	mux.Handle("/", &m.Master)
	mux.HandleFunc("/get_all_keys", func(response http.ResponseWriter, _ *http.Request) {
		out := bufio.NewWriterSize(response, 1<<16)
		for i := range prompts {
			for _, key := range w.Keys(prompt(i)) {
				_, _ = out.WriteString(key + "\n")
			}
		}
		_ = out.Flush()
	})
	server := httptest.NewServer(mux)
	b.Cleanup(server.Close)
	m.register(url, w.Model, "pool_url", server.URL, "block_size", w.BlockSize)
	await(b, 10*time.Minute, func() string {
		if l := listenerOf(b, url, w.Model); l.Replays == 0 || l.Status != "active" {
			time.Sleep(200 * time.Millisecond)
			return fmt.Sprintf("the pool is %s: %v", l.Status, l.Warnings)
		}
		return ""
	})
}

// BenchmarkPoolMemory compares a node's resident memory per block: of a pool with two ranks, all of whose hashes
// queries have resolved, and of a device. Run it with -benchtime 1x.
func BenchmarkPoolMemory(b *testing.B) {
	const promptBlocks = 500
	w := mockpool.Writer{Model: "m", Ranks: 2, BlockSize: blockTokens}
	prompts := *poolBlocks / promptBlocks
	prompt := func(i int) []uint32 { return randomPrompt(i, promptBlocks*blockTokens) }
	perBlock := func(url string, fill func()) float64 {
		resident := func() float64 {
			var status api.Status
			call(b, "GET", url+"/status", nil, &status)
			return float64(status.Process.Resident)
		}
		before := resident()
		fill()
		time.Sleep(15 * time.Second) // translators return their spare pages every 10 s
		return (resident() - before) / float64(prompts*promptBlocks)
	}
	p, _ := startSingle(b)
	device := perBlock(p.url, func() { holdPrompts(b, p.url, w, "engine", prompts, prompt) })

	p, cl := startSingle(b)
	unresolved := 0.0
	pooled := perBlock(p.url, func() {
		before, _ := p.CPU()
		unresolved = perBlock(p.url, func() { registerListedPool(b, p.url, w, prompts, prompt) })
		after, _ := p.CPU()
		b.ReportMetric((after - before).Seconds(), "reload-cpu-s")
		resolveAll(b, cl, w, prompts, prompt)
	})
	b.ReportMetric(device, "device-B/block")
	b.ReportMetric(unresolved, "unresolved-B/block")
	b.ReportMetric(pooled, "pool-B/block")
	b.ReportMetric(pooled/device, "ratio")
}

// resolveAll queries the prompts, at about the rate that a node samples, until the pool scores each in full.
func resolveAll(b *testing.B, cl *client.Client, w mockpool.Writer, prompts int, prompt func(int) []uint32) {
	left := make([]int, prompts)
	for i := range left {
		left[i] = i
	}
	for round := 0; len(left) > 0; round++ {
		if round == 100 {
			b.Fatalf("%d prompts are still unresolved", len(left))
		}
		left = slices.DeleteFunc(left, func(i int) bool {
			tokens := prompt(i)
			scores, err := cl.Query(b.Context(), client.Query{Model: w.Model, Tokens: tokens})
			if err == nil && scores.Instances[w.Model].CPU == uint64(len(tokens)) {
				return true
			}
			time.Sleep(4 * time.Millisecond)
			return false
		})
		time.Sleep(500 * time.Millisecond)
	}
}

// BenchmarkPoolQuery compares a node's CPU time per query with a pool and without, in interleaved windows. 64 engines hold
// 512 conversations of 8,192 tokens, and the pool has them all. Each query of the routers' client adds 256 new tokens to
// one. The time includes all that the node does meanwhile. Run it with -benchtime 1x.
func BenchmarkPoolQuery(b *testing.B) {
	const engines, perEngine, tokens, turn, windows = 64, 8, 8192, 256, 5
	w := mockpool.Writer{Model: "m", Ranks: 2, BlockSize: 16}
	prompt := func(i int) []uint32 { return randomPrompt(i, tokens) }
	conversations := make([][]uint32, engines*perEngine)
	for i := range conversations {
		conversations[i] = prompt(i)
	}
	var nodes [2]*nodeProcess
	var clients [2]*client.Client
	for i := range nodes {
		nodes[i], clients[i] = startSingle(b)
		for e := range engines {
			holdPrompts(b, nodes[i].url, w, fmt.Sprint(e), perEngine, func(n int) []uint32 { return prompt(e*perEngine + n) })
		}
	}
	registerListedPool(b, nodes[1].url, w, len(conversations), prompt)
	resolveAll(b, clients[1], w, len(conversations), prompt)
	asked := 0
	window := func(side int, every time.Duration) float64 {
		before, _ := nodes[side].CPU()
		began, queries := time.Now(), 0
		for ; time.Since(began) < 2*time.Second; queries++ {
			asked++
			q := client.Query{Model: w.Model, Tokens: slices.Concat(conversations[asked%len(conversations)], randomPrompt(-asked, turn))}
			if _, err := clients[side].QueryRanks(b.Context(), q); err != nil {
				b.Fatal(err)
			}
			time.Sleep(time.Until(began.Add(time.Duration(queries) * every)))
		}
		after, _ := nodes[side].CPU()
		return float64((after - before).Microseconds()) / float64(queries)
	}
	for range len(conversations) / 100 { // each conversation has had an earlier turn
		window(1, 10*time.Millisecond)
	}
	for name, every := range map[string]time.Duration{"100/s": 10 * time.Millisecond, "1000/s": time.Millisecond, "unpaced": 0} {
		var without, ratios []float64
		for range windows {
			without = append(without, window(0, every))
			ratios = append(ratios, window(1, every)/without[len(without)-1])
		}
		slices.Sort(without)
		slices.Sort(ratios)
		b.Logf("%s: %.0f µs without a pool; ratios %.2f", name, without[windows/2], ratios)
		b.ReportMetric(ratios[windows/2], "ratio@"+name)
	}
}
