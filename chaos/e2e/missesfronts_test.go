package e2e

import (
	"encoding/json"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench/driver"
	"github.com/kvcluster/kvcluster/chaos/mock/mockdynamo"
	"github.com/kvcluster/kvcluster/chaos/mock/mockengine"
	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/client/prompthash"
	"github.com/kvcluster/kvcluster/shard/catalog"
	"github.com/kvcluster/kvcluster/transport/dynamo"
)

// plantedModel is a model that is named after the cause of its misses.
type plantedModel struct {
	cause    string
	capacity int
}

var (
	healthyModel = plantedModel{api.CauseNone, 10_000}
	stampedModel = plantedModel{api.CauseChangedPrefix, 10_000}
	smallModel   = plantedModel{api.CauseCapacity, 120}
	// The router of this one chooses at random.
	misroutedModel = plantedModel{api.CauseRouting, 10_000}
)

func TestMissesUnderEveryFrontEnd(t *testing.T) {
	testtier.System.Require(t)
	overlap(t, mostlyIdle)
	c := startCluster(t, 3, "--detection", "5s") // a false death would move the measurement
	c.awaitFaultTolerant()
	url := c.anyURL()
	models := slices.Concat(
		behindPicker(t, c, healthyModel, stampedModel, smallModel),
		behindLLMD(t, c, healthyModel, stampedModel, smallModel, misroutedModel),
		behindDynamo(t, c, healthyModel, stampedModel, smallModel, misroutedModel))
	var running sync.WaitGroup
	for _, m := range models {
		running.Go(func() { t.Run(m.name, func(t *testing.T) { m.playAndCompare(t, url) }) })
	}
	running.Wait()
}

func (m *observedModel) playAndCompare(t *testing.T, url string) {
	m.t = t
	m.stamped = strings.HasSuffix(m.name, api.CauseChangedPrefix)
	for range 110 {
		m.turn(url)
	}
	truth := []float64{m.truth.Device / m.tokens, m.truth.Evicted / m.tokens, m.truth.ChangedPrefix / m.tokens, m.truth.New / m.tokens}
	await(t, 90*time.Second, func() string { // the verdict "none" needs a history of a minute
		time.Sleep(500 * time.Millisecond) // a report comes every 5 s
		got := m.figures(url)
		// The engines cannot tell a block that another one holds from an evicted one.
		measured := []float64{got.HitRate, got.Outcomes.Evicted + got.OtherWorker, got.Outcomes.ChangedPrefix, got.Outcomes.New}
		near := slices.EqualFunc(measured, truth, func(a, b float64) bool { return math.Abs(a-b) <= 0.05 })
		text := fmt.Sprintf("%.3f of %d queries, and in truth %.3f of %d; %.3f unknown; %s: %s",
			measured, got.Queries, truth, m.queries, got.Outcomes.Unknown, got.Cause, got.Advice)
		if got.Queries != m.queries || !near || !strings.HasSuffix(m.name, "-"+got.Cause) {
			return text
		}
		t.Log(text)
		return ""
	})
}

func mustSucceed(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// choose plays a router that has the scores.
func (p plantedModel) choose(m *observedModel, held func(engine int) int) int {
	random := m.rng.IntN(len(m.engines))
	if p == misroutedModel {
		return random
	}
	return m.best(random, held)
}

func behindPicker(t *testing.T, c *processes, planted ...plantedModel) (models []*observedModel) {
	for _, p := range planted {
		models = append(models, newObservedModel(t, c.anyURL(), "picker-"+p.cause, p.capacity))
	}
	launcher := &rig.Launcher{Command: []string{c.bin}, Dir: c.dir}
	picker, err := driver.LaunchRouter(t.Context(), launcher, driver.Picker, strings.Join(c.urls(), ","), "", driver.LongRouterTimeouts...)
	mustSucceed(t, err)
	t.Cleanup(picker.Close)
	for _, m := range models {
		m.route = func(prompt []uint32) int {
			body, _ := json.Marshal(map[string]any{"model": m.name, "max_tokens": 1, "prompt": prompt}) // it always encodes
			decision, err := picker.Complete(t.Context(), body)
			mustSucceed(m.t, err)
			return slices.Index(m.workers, decision.Worker)
		}
	}
	return models
}

// behindLLMD has the client and the queries of cmd/kvcluster-llmd/internal/match, which is another module.
func behindLLMD(t *testing.T, c *processes, planted ...plantedModel) (models []*observedModel) {
	index, err := client.NewWithOptions(c.anyURL(), client.Options{Spread: true, HashBlocks: prompthash.Blocks, Logger: testLogger(t)})
	mustSucceed(t, err)
	t.Cleanup(index.Close)
	for _, p := range planted {
		m := newObservedModel(t, c.anyURL(), "llmd-"+p.cause, p.capacity)
		m.route = func(prompt []uint32) int {
			found, err := index.QueryRanks(t.Context(), client.Query{Model: m.name, Tokens: prompt, Prefixes: true})
			mustSucceed(m.t, err)
			held := map[string]int{}
			for _, run := range found.Runs {
				for _, rank := range found.Table.Ranks[run.First:run.End] {
					held[string(rank.Instance)] = int(run.GPU)
				}
			}
			return p.choose(m, func(engine int) int { return held[m.worker(engine)] })
		}
		models = append(models, m)
	}
	return models
}

func behindDynamo(t *testing.T, c *processes, planted ...plantedModel) (models []*observedModel) {
	d := &mixedDynamo{T: t, dir: c.dir, node: c.anyURL(), discovery: t.TempDir(), names: map[string]string{}}
	d.env = []string{"DYN_DISCOVERY_BACKEND=file", "DYN_FILE_KV=" + d.discovery, "DYN_TCP_RPC_HOST=127.0.0.1"}
	idOf := func(model, engine int) uint64 { return uint64(1 + 2*model + engine) }
	for i, p := range planted {
		m := &observedModel{name: "dynamo-" + p.cause, workers: make([]string, 2)}
		for engine := range m.workers {
			m.engines = append(m.engines, d.startEngine(idOf(i, engine), m.name, p.capacity))
		}
		models = append(models, m)
	}
	d.startServer("queries", c.bin, "--index-timeout", "10s")
	d.awaitServers("queries")
	var target string
	for _, record := range d.records() {
		target = record.Get("transport.tcp").Str
	}
	var workers []api.Worker
	call(t, "GET", d.node+"/workers", nil, &workers)
	for i, m := range models {
		var caller dynamo.Caller
		t.Cleanup(func() { caller.Close() })
		for _, w := range workers {
			if id, _ := catalog.DynamoWorkerID(string(w.Instance)); w.Model == m.name {
				m.workers[id-idOf(i, 0)] = string(w.Instance)
				m.group = w.Group
			}
		}
		m.route = func(prompt []uint32) int {
			scores, err := mockdynamo.Ask(t.Context(), &caller, target, m.name, localsOf(prompt))
			mustSucceed(m.t, err)
			return planted[i].choose(m, func(engine int) int {
				return blockTokens * scores[mockdynamo.Holder{Worker: idOf(i, engine), Tier: "device"}]
			})
		}
		observe(t, d.node, m)
	}
	return models
}

// startEngine lists a mock engine as a worker.
func (m *mixedDynamo) startEngine(id uint64, model string, capacity int) *mockengine.Server {
	rank := mockdynamo.NewRank(mockdynamo.Identity{Worker: id, Publisher: id}, 1024)
	cfg := mockengine.Config{Model: model, BlockSize: blockTokens, Capacity: capacity, NoReplay: true}
	engine, err := mockengine.NewServer(cfg, mockdynamo.Network(newSockets(m.T), rank))
	m.must(err)
	m.Cleanup(func() { engine.Close() })
	recovery, stop, err := mockdynamo.Serve("127.0.0.1", func(dst []byte, r dynamo.Request) []byte { return rank.Recover(dst, r.Body) })
	m.must(err)
	m.Cleanup(stop)
	worker := mockdynamo.Listing{
		Identity: rank.Identity, Namespace: "dynamo", Model: model, BlockSize: blockTokens, Endpoint: engine.Endpoint().Publish, Recovery: recovery,
	}
	m.must(mockdynamo.Write(m.discovery, worker.Records()))
	return engine
}
