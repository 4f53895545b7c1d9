package e2e

import (
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench/mockfleet"
	"github.com/kvcluster/kvcluster/chaos/mock/mockengine"
	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/router/api"
)

type chatMessage struct {
	Role    string `json:"role"`
	Content string `json:"content"`
}

// rewritingClient holds conversations with one model, and rewrites them in the way that the model is named after.
type rewritingClient struct {
	*observedModel
	change       string
	instructions []string // the parts of the system prompt
	histories    [3][]chatMessage
	sent         map[string]bool // parts of prompts
	changed      float64         // tokens
}

func (c *rewritingClient) write(least, most int) string {
	words := make([]string, least+c.rng.IntN(most-least))
	for i := range words {
		words[i] = fmt.Sprint("w", c.rng.IntN(5000))
	}
	return strings.Join(words, " ")
}

// next returns the parts of the system prompt, and the other messages.
func (c *rewritingClient) next(conversation int) (system []string, history []chatMessage) {
	system = slices.Clone(c.instructions)
	history = c.histories[conversation]
	if len(history) > 0 {
		history = append(history, chatMessage{"assistant", c.write(60, 240)})
	}
	history = append(history, chatMessage{"user", c.write(40, 200)})
	switch c.change {
	case api.ChangeVaryingText:
		system = slices.Insert(system, 0, c.write(1, 12))
	case api.ChangeReordered:
		c.rng.Shuffle(len(system), func(i, j int) { system[i], system[j] = system[j], system[i] })
	}
	switch {
	case len(history) < 20:
	case c.change == api.ChangeSlidingWindow:
		history = history[2:]
	case c.change == api.ChangeCompaction:
		history = slices.Replace(history, 0, 8, chatMessage{"user", c.write(100, 200)}, chatMessage{"assistant", "OK"})
	default:
		history = history[len(history)-1:]
	}
	c.histories[conversation] = history
	return system, history
}

// ask takes the truth from the engine's usage: what missed is changed, unless it was never sent.
func (c *rewritingClient) ask(conversation int, serve func(messages []chatMessage) (prompt, cached int)) {
	parts, history := c.next(conversation)
	prompt, cached := serve(slices.Insert(slices.Clone(history), 0, chatMessage{"system", strings.Join(parts, " ")}))
	for _, m := range history {
		parts = append(parts, m.Content)
	}
	fresh := 0
	for _, part := range parts {
		if !c.sent[part] {
			fresh += len(strings.Fields(part))
		}
		c.sent[part] = true
	}
	c.queries++
	c.tokens += float64(prompt)
	c.changed += float64(max(prompt-cached-fresh, 0))
}

func (c *rewritingClient) complete(url string, messages []chatMessage) (prompt, cached int) {
	var response struct {
		Usage struct {
			Prompt  int `json:"prompt_tokens"`
			Details struct {
				Cached int `json:"cached_tokens"`
			} `json:"prompt_tokens_details"`
		}
	}
	body := map[string]any{"model": c.name, "messages": messages, "max_tokens": 1}
	if status, text := call(c.t, "POST", url+"/v1/chat/completions", body, &response); status != 200 {
		c.t.Fatalf("HTTP %d %s", status, text)
	}
	return response.Usage.Prompt, response.Usage.Details.Cached
}

// queryAndComplete plays a third party's router, which queries by tokens.
func (c *rewritingClient) queryAndComplete(node, engine string, messages []chatMessage) (prompt, cached int) {
	var tokenized struct{ Tokens []uint32 }
	call(c.t, "POST", engine+"/tokenize", map[string]any{"messages": messages}, &tokenized)
	_, err := tryQuery(node, c.name, tokenized.Tokens)
	mustSucceed(c.t, err)
	return c.complete(engine, messages)
}

func (c *rewritingClient) compare(node string) {
	await(c.t, time.Minute, func() string {
		time.Sleep(500 * time.Millisecond) // a report comes every 5 s
		got, truth := c.figures(node), c.changed/c.tokens
		text := fmt.Sprintf("%.3f changed in %d queries, and in truth %.3f in %d; %q: %s",
			got.Outcomes.ChangedPrefix, got.Queries, truth, c.queries, got.Change, got.Advice)
		named := got.Cause == api.CauseChangedPrefix && got.Change == c.change
		if c.change == "" {
			named = got.Cause != api.CauseChangedPrefix
		}
		if got.Queries != c.queries || math.Abs(got.Outcomes.ChangedPrefix-truth) > 0.10 || !named {
			return text
		}
		c.t.Log(text)
		return ""
	})
}

func TestRewrittenHistoriesThroughProxiesAndByTokens(t *testing.T) {
	testtier.System.Require(t)
	overlap(t, mostlyIdle)
	c := startCluster(t, 3, "--detection", "5s") // a false death would move the measurement
	c.awaitFaultTolerant()
	nodes := c.urls()
	var clients []*rewritingClient
	engines := map[string]string{}
	for _, front := range []string{"proxies", "tokens"} {
		for _, change := range []string{"", api.ChangeCompaction, api.ChangeSlidingWindow, api.ChangeReordered, api.ChangeVaryingText} {
			name := front + "-" + change
			fleet, err := mockfleet.Start(1, mockengine.Config{Model: name, BlockSize: blockTokens, Capacity: 20_000}, nil, testLogger(t))
			mustSucceed(t, err)
			stopped := make(chan error, 1)
			go func() { stopped <- fleet.Engines[0].Run(t.Context()) }()
			t.Cleanup(func() { mustSucceed(t, errors.Join(<-stopped, fleet.Close())) })
			mustSucceed(t, fleet.Register(t.Context(), nodes[0], name))
			engines[name] = fleet.URLs[0]
			model := observe(t, nodes[0], &observedModel{name: name, engines: fleet.Engines, workers: []string{name + "1"}})
			model.rng = rand.New(rand.NewPCG(uint64(len(clients)), 2))
			client := &rewritingClient{observedModel: model, change: change, sent: map[string]bool{}}
			for range 8 {
				client.instructions = append(client.instructions, client.write(60, 160))
			}
			clients = append(clients, client)
		}
	}
	proxies, err := rig.FreeAddresses(2)
	mustSucceed(t, err)
	for i, address := range proxies {
		launcher := &rig.Launcher{Command: []string{c.bin}, Dir: c.dir}
		p, err := launcher.Run(fmt.Sprint("proxy", i), "proxy", "--server", nodes[i], "--listen", address, "--index-timeout", "10s", "--probe-timeout", "10s")
		mustSucceed(t, err)
		t.Cleanup(func() { p.Kill() })
		mustSucceed(t, p.AwaitHTTP(t.Context(), "http://"+address+"/ready"))
	}

	var running sync.WaitGroup
	for _, client := range clients {
		running.Go(func() {
			t.Run(client.name, func(t *testing.T) {
				client.t = t
				for i := range 90 {
					client.ask(i%len(client.histories), func(messages []chatMessage) (prompt, cached int) {
						if strings.HasPrefix(client.name, "tokens") {
							return client.queryAndComplete(nodes[client.rng.IntN(len(nodes))], engines[client.name], messages)
						}
						return client.complete("http://"+proxies[client.rng.IntN(len(proxies))], messages)
					})
					time.Sleep(100 * time.Millisecond) // the index gets a turn's events before the next turn
				}
				client.compare(nodes[0])
			})
		})
	}
	running.Wait()
}
