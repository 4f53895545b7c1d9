package e2e

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/cluster/member"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/api"
)

// lossMarks returns the marks of a query's response as text.
func lossMarks(t *testing.T, url, model string, prompt []uint32) string {
	t.Helper()
	body, err := json.Marshal(map[string]any{"model_name": model, "token_ids": prompt})
	if err != nil {
		t.Fatal(err)
	}
	resp, err := http.Post(url+"/query", "application/json", bytes.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	var s api.Scores
	if err := json.NewDecoder(resp.Body).Decode(&s); err != nil || resp.StatusCode != http.StatusOK {
		return fmt.Sprintf("HTTP %d: %v", resp.StatusCode, err)
	}
	return fmt.Sprintf("%v, header %q, complete %v", s.EventsLost, resp.Header.Get("X-Kvcluster-Events-Lost"), s.Complete())
}

// A cleared worker scores 0 for the prompt, so only a mark for its whole model can reveal the loss.
func TestLossMarksResponses(t *testing.T) {
	testtier.System.Require(t)
	for _, nodes := range []int{1, 3} {
		t.Run(fmt.Sprint(nodes, " nodes"), func(t *testing.T) {
			overlap(t, mostlyIdle)
			urls, sockets, prompt := startNodes(t, nodes, nil), newSockets(t), makePrompt(1, 0, 8, 0)
			var engines []*manualEngine
			for i, model := range []string{"m", "m", "m", "other"} {
				e := newManualEngine(t, sockets, urls[0], model, i+1, func(e *manualEngine) { e.noReplay = true })
				e.settle(prompt)
				e.store(prompt, 0, 8, indexer.Device)
				e.settle(prompt)
				engines = append(engines, e)
			}
			want := func(model, marks string) {
				t.Helper()
				for _, url := range urls {
					await(t, 30*time.Second, func() string {
						if got := lossMarks(t, url, model, prompt); got != marks {
							return fmt.Sprintf("%s, model %s: got %s, want %s", url, model, got, marks)
						}
						return ""
					})
				}
			}
			const none, both = `{0 []}, header "", complete true`, `{2 [1 2]}, header "2", complete true`
			want("m", none)
			for _, e := range engines[:2] {
				e.withhold()
				e.settle(prompt)
			}
			want("m", both)
			want("other", none)
			if status, body := call(t, "POST", urls[0]+"/unregister", map[string]any{"instance_id": "1", "model_name": "m"}, nil); status != http.StatusOK {
				t.Fatalf("unregister: HTTP %d %s", status, body)
			}
			want("m", `{1 [2]}, header "1", complete true`)
		})
	}
}

// Nodes of both releases name the doubts that either raises, and an upgrade keeps them.
func TestDoubtsDuringAnUpgrade(t *testing.T) {
	testtier.System.Require(t)
	overlap(t, mostlyIdle)
	c := startCluster(t, 0)
	if err := c.startRelease(t, previousRelease, "n1"); err != nil {
		t.Fatal(err)
	}
	c.start("n2")
	c.start("n3")
	c.awaitBalanced(3)
	sockets, prompt := newSockets(t), makePrompt(1, 0, 8, 0)
	const perReason = 3 // so that each node ingests some
	want := map[string]string{}
	for id := 1; id <= 2*perReason; id++ {
		e := newManualEngine(t, sockets, c.nodes["n2"].url, "m", id, func(e *manualEngine) { e.noReplay = true })
		want[fmt.Sprint(id)] = "missed_stores"
		if id > perReason {
			want[fmt.Sprint(id)] = "events_lost"
			e.settle(prompt)
		}
		e.withhold()
		e.settle(prompt)
	}
	check := func(name string) {
		t.Helper()
		await(t, 30*time.Second, func() string {
			var scores api.Scores
			var workers []api.Worker
			call(t, "POST", c.nodes[name].url+"/query", map[string]any{"model_name": "m", "token_ids": prompt}, &scores)
			call(t, "GET", c.nodes[name].url+"/workers", nil, &workers)
			if scores.EventsLost.Ranks != perReason || len(workers) != len(want) {
				return fmt.Sprintf("%s lists %d workers, and reports %v", name, len(workers), scores.EventsLost)
			}
			for _, w := range workers {
				id := string(w.Instance)
				if !slices.ContainsFunc(scores.Doubts, func(d api.Doubt) bool { return d.Reason == want[id] && d.Concerns(id) }) {
					return fmt.Sprintf("%s lacks %s for worker %s on %s: %+v", name, want[id], id, w.Listeners["0"].Reader, scores.Doubts)
				}
			}
			return ""
		})
	}
	for name := range c.nodes {
		check(name)
	}
	c.terminate("n1")
	c.start("n1")
	c.awaitProtocol(member.MaxProtocol)
	c.awaitBalanced(3)
	for name := range c.nodes {
		check(name)
	}
}
