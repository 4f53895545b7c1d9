package e2e

import (
	"bytes"
	"encoding/json"
	"fmt"
	"math"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench/mockfleet"
	"github.com/kvcluster/kvcluster/chaos/mock/mockengine"
	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

// observedModel routes conversations to mock engines by their scores, and takes each token's outcome from the engines.
type observedModel struct {
	t       *testing.T
	name    string
	group   string
	engines []*mockengine.Server
	workers []string // parallel to engines
	rng     *rand.Rand
	system  []uint32
	chats   [][]uint32

	stamped bool // the second block of the system prompt differs in every request
	// route makes the prompt's counted query, and returns an engine. Without it, the model queries a node itself.
	route func(prompt []uint32) int

	computed map[uint64]bool // the sequence hashes of all served prompts
	contents map[uint64]bool // their local hashes
	queries  uint64
	tokens   float64
	truth    api.Outcomes // in tokens
}

func newObservedModel(t *testing.T, url, name string, capacity int) *observedModel {
	fleet, err := mockfleet.Start(2, mockengine.Config{Model: name, BlockSize: blockTokens, Capacity: capacity}, nil, testLogger(t))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := fleet.Close(); err != nil {
			t.Error(err)
		}
	})
	if err := fleet.Register(t.Context(), url, name); err != nil {
		t.Fatal(err)
	}
	return observe(t, url, &observedModel{name: name, engines: fleet.Engines, workers: []string{name + "1", name + "2"}})
}

// observe completes a model whose engines are registered, and waits for their streams.
func observe(t *testing.T, url string, m *observedModel) *observedModel {
	m.t = t
	m.rng = rand.New(rand.NewPCG(1, 2))
	m.chats = make([][]uint32, 20)
	m.computed = map[uint64]bool{}
	m.contents = map[uint64]bool{}
	m.system = m.text(4)
	for i, engine := range m.engines {
		engine.OnProgress = func(p mockengine.Progress) {
			if p.Done {
				m.truth.Device += float64(p.Cached)
			}
		}
		await(t, time.Minute, func() string {
			if l := listenerOf(t, url, m.worker(i)); l.Status != "active" {
				return m.worker(i) + " is " + l.Status
			}
			return ""
		})
	}
	return m
}

func (m *observedModel) worker(engine int) string { return m.workers[engine] }

func (m *observedModel) text(blocks int) []uint32 {
	tokens := make([]uint32, blocks*blockTokens)
	for i := range tokens {
		tokens[i] = m.rng.Uint32N(100_000)
	}
	return tokens
}

// turn serves the next turn of a conversation, and waits until the index has its blocks.
func (m *observedModel) turn(url string) {
	const turnBlocks, turns = 15, 5
	i := m.rng.IntN(len(m.chats))
	if len(m.chats[i]) == turns*turnBlocks*blockTokens {
		m.chats[i] = nil
	}
	m.chats[i] = append(m.chats[i], m.text(turnBlocks)...)
	prompt := slices.Concat(m.system, m.chats[i])

	if m.stamped {
		copy(prompt[blockTokens:], m.text(1))
	}

	var chosen int
	if m.route != nil {
		chosen = m.route(prompt)
	} else {
		scores, err := tryQuery(url, m.name, prompt)
		if err != nil {
			m.t.Fatal(err)
		}
		chosen = m.best(i%len(m.engines), func(engine int) int { return scores.Instances[m.worker(engine)].Longest })
	}
	if err := m.engines[chosen].Serve(prompt, []uint32{0}); err != nil {
		m.t.Fatal(err)
	}
	m.queries++
	m.tokens += float64(len(prompt))
	locals := localsOf(prompt)
	for i, hash := range blockhash.AppendSequence(nil, locals) {
		if !m.contents[locals[i]] {
			m.truth.New += blockTokens
		} else if !m.computed[hash] {
			m.truth.ChangedPrefix += blockTokens
		}
		m.computed[hash] = true
		m.contents[locals[i]] = true
	}
	m.truth.Evicted = m.tokens - m.truth.Device - m.truth.New - m.truth.ChangedPrefix
	await(m.t, time.Minute, func() string {
		if got := m.uncountedQuery(url, prompt).Instances[m.worker(chosen)].Longest; got < len(prompt) {
			return fmt.Sprintf("%s holds %d of %d tokens", m.worker(chosen), got, len(prompt))
		}
		return ""
	})
}

// best returns the engine that holds most tokens, or the chosen one if none holds more than the system prompt.
func (m *observedModel) best(chosen int, held func(engine int) int) int {
	for engine := range m.engines {
		if held(engine) > max(held(chosen), len(m.system)) {
			chosen = engine
		}
	}
	return chosen
}

func (m *observedModel) uncountedQuery(url string, prompt []uint32) (scores queryResponse) {
	body, _ := json.Marshal(client.Query{Model: m.name, Group: m.group, Tokens: prompt}) // it always encodes
	req, err := http.NewRequest("POST", url+"/query", bytes.NewReader(body))
	if err != nil {
		m.t.Fatal(err)
	}
	req.Header.Set(api.UncountedHeader, "1")
	send(m.t, req, &scores)
	return scores
}

// figures returns what a node says about the model, which is nothing at first.
func (m *observedModel) figures(url string) api.ModelMisses {
	var all api.Misses
	call(m.t, "GET", url+"/misses?model="+m.name, nil, &all)
	if len(all.Models) != 1 {
		return api.ModelMisses{}
	}
	return all.Models[0]
}

// differences compares a node's figures with the truth.
func (m *observedModel) differences(url string) string {
	got := m.figures(url)
	if got.Queries != m.queries || got.PromptTokens != uint64(m.tokens) {
		return fmt.Sprintf("%s got %d queries with %.0f tokens, but %s says %+v", m.name, m.queries, m.tokens, url, got)
	}
	shares := map[string]float64{}
	for outcome, share := range got.Outcomes.All {
		shares[outcome] = share
	}
	for outcome, tokens := range m.truth.All {
		if math.Abs(shares[outcome]-tokens/m.tokens) > 0.05 {
			return fmt.Sprintf("%s is %.3f, but %s says %+v", outcome, tokens/m.tokens, url, got)
		}
	}
	return ""
}

func TestMissesAgreeWithTheEngines(t *testing.T) {
	testtier.System.Require(t)
	overlap(t, mostlyIdle)
	c := startCluster(t, 3, "--detection", "5s") // a false death would move the measurement
	c.awaitFaultTolerant()
	urls := c.urls()
	healthy, small := newObservedModel(t, urls[0], "healthy", 10_000), newObservedModel(t, urls[0], "small", 120)
	for i := range 150 {
		healthy.turn(urls[i%3])
		small.turn(urls[i%3])
	}
	explanation := map[string]any{"model_name": small.name, "instance_id": small.worker(0), "token_ids": small.text(100)}
	if status, body := call(t, "POST", urls[0]+"/explain", explanation, nil); status != 200 {
		t.Fatalf("explain: HTTP %d %s", status, body)
	}
	healthy.turn(urls[0])
	small.turn(urls[0]) // once this turn is counted, the explanation would be too

	for _, url := range urls {
		await(t, 20*time.Second, func() string { return healthy.differences(url) + small.differences(url) })
		if got := healthy.figures(url); got.Collapsed {
			t.Errorf("the healthy model: %+v", got)
		}
		if got := small.figures(url); got.Cause != api.CauseCapacity || !got.Collapsed {
			t.Errorf("the model with small caches: %+v", got)
		}
		var status api.Status
		call(t, "GET", url+"/status", nil, &status)
		problems := slices.DeleteFunc(status.Problems, func(p api.Problem) bool { return p.Kind != "low_hit_rate" && p.Kind != "no_matches" })
		if len(problems) != 1 || !strings.HasPrefix(problems[0].Text, "small hits") || !strings.Contains(problems[0].Text, "too small") {
			t.Errorf("%s has the problems %+v", url, problems)
		}
	}
	for _, m := range []*observedModel{healthy, small} {
		got := m.figures(urls[0])
		t.Logf("%s: %+v, and in truth %+v of %.0f tokens", m.name, got.Outcomes, m.truth, m.tokens)
		var tokens, hitRate float64
		for _, url := range urls {
			tokens += metricAt(t, url, "kvcluster_prompt_tokens_total", `model="`+m.name+`"`)
			hitRate += metricAt(t, url, "kvcluster_hit_rate", `model="`+m.name+`"`)
		}
		const rounding = 8 // a token for each outcome
		if math.Abs(tokens-m.tokens) > rounding || math.Abs(hitRate-m.truth.Device/m.tokens) > 0.05 {
			t.Errorf("%s: the metrics sum up to %.0f tokens and a hit rate of %.3f", m.name, tokens, hitRate)
		}
	}

	await(t, 90*time.Second, func() string { // this verdict needs a history of a minute
		time.Sleep(time.Second)
		if got := healthy.figures(urls[0]); got.Cause != api.CauseNone {
			return fmt.Sprintf("the healthy model: %+v", got)
		}
		return ""
	})

	keeper := small.figures(urls[0]).Node
	c.kill(keeper)
	await(t, time.Minute, func() string {
		time.Sleep(200 * time.Millisecond)
		for _, url := range c.urls() {
			_, _ = tryQuery(url, small.name, small.system) // it may fail during the failover
		}
		for _, url := range c.urls() {
			if got := small.figures(url); got.Queries == 0 || got.Node == keeper {
				return fmt.Sprintf("after the kill of %s, %s says %+v", keeper, url, got)
			}
		}
		return ""
	})
}
