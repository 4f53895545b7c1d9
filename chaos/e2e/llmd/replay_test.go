//go:build ondemand

package llmd

import (
	"bytes"
	"cmp"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/mock/mockengine"
	"github.com/kvcluster/kvcluster/chaos/mock/trace"
)

const (
	// step is the engine time that one batch of events covers at most.
	step         = 250 * time.Millisecond
	stallTimeout = time.Minute
)

// result counts the pickers and the node. Envoy and the tokenizer are the same on both sides.
type result struct {
	Reuse              float64 // percent of the prompt tokens
	CPU, NodeCPU       float64 // milliseconds per request
	Memory, NodeMemory float64 // MiB at the end
}

func (r result) columns() []float64 {
	return []float64{r.Reuse, r.CPU, r.NodeCPU, r.Memory, r.NodeMemory}
}

// replay plays a trace on new engines. Their clocks pause until each request has reached an engine,
// so the load does not depend on the speed of the machine. It never waits for an index.
func replay(t *testing.T, tr *trace.Trace, s setup, plugin bool) result {
	d := deploy(t, plugin)
	arrived, ended := make(chan struct{}, 1), make(chan error, len(tr.Requests))
	prompt, reused, open := 0, 0, 0
	for _, engine := range d.engines {
		engine.OnRequest = func(time.Time) { arrived <- struct{}{} }
		engine.OnProgress = func(p mockengine.Progress) {
			if p.Done {
				open, reused = open-1, reused+p.Cached
			}
		}
	}
	generations := []*generation{d.startPickers(s.pickers)}
	began := cpu(t, append(d.node, generations[0].pickers...))
	nodeBegan := cpu(t, d.node)

	order := make([]int, len(tr.Requests))
	for i := range order {
		order[i] = i
	}
	slices.SortStableFunc(order, func(a, b int) int { return cmp.Compare(tr.Requests[a].Time, tr.Requests[b].Time) })
	now := tr.Requests[order[0]].Time
	advance := func(to time.Duration) {
		now = to
		for _, engine := range d.engines {
			_, err := engine.Advance(now)
			must(t, err)
		}
	}
	advance(now)
	var replaced time.Duration // CPU time of the old pickers until then
	for n, i := range order {
		if s.restart && n == len(order)/2 {
			replaced = cpu(t, generations[0].pickers)
			generations = append(generations, d.startPickers(s.pickers))
		}
		for due := tr.Requests[i].Time; now < due; advance(min(due, now+step)) {
			time.Sleep(time.Duration(float64(min(step, due-now)) / *speed))
		}
		url := generations[len(generations)-1].gateway.URL
		go func() { ended <- send(url, tr, i) }()
		select {
		case <-arrived:
			prompt, open = prompt+tr.PromptTokens(i), open+1
		case <-time.After(stallTimeout):
			t.Fatalf("request %d reached no engine: %v", i, firstError(ended))
		}
	}
	last := generations[len(generations)-1]
	perRequest := func(d time.Duration) float64 { return d.Seconds() * 1000 / float64(len(order)) }
	r := result{
		CPU: perRequest(cpu(t, append(d.node, last.pickers...)) + replaced - began), NodeCPU: perRequest(cpu(t, d.node) - nodeBegan),
		Memory: memory(t, append(d.node, last.pickers...)), NodeMemory: memory(t, d.node),
	}
	for open > 0 {
		advance(now + time.Minute)
	}
	for range order {
		must(t, <-ended)
	}
	r.Reuse = 100 * float64(reused) / float64(prompt)
	return r
}

func firstError(ended chan error) (err error) {
	for err == nil && len(ended) > 0 {
		err = <-ended
	}
	return err
}

// send posts a request with one word for each token, and reads the response.
func send(url string, tr *trace.Trace, i int) error {
	body := fmt.Appendf(nil, `{"model":%q,"stream":true,"max_tokens":%d,"prompt":"`, model, max(tr.Requests[i].Output, 1))
	for _, token := range tr.AppendTokens(nil, i) {
		body = append(strconv.AppendUint(body, uint64(token), 36), ' ')
	}
	res, err := http.Post(url+"/v1/completions", "application/json", bytes.NewReader(append(body, `"}`...)))
	if err != nil {
		return err
	}
	defer res.Body.Close()
	answer, err := io.ReadAll(res.Body)
	if err != nil || !bytes.Contains(answer, []byte("[DONE]")) {
		return fmt.Errorf("request %d: %s, error %v: %.300q", i, res.Status, err, answer)
	}
	return nil
}
