package e2e

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/indexer"
)

var (
	routerSelector = regexp.MustCompile(`((?:kvcluster|dynamo)_\w+)(?:\{([^}]*)\})?`)
	labelMatcher   = regexp.MustCompile(`(\w+)(=~|!=|=)"([^"]*)"`)
	finalBound     = regexp.MustCompile(`([<>]) ([\d.]+)$`)
)

// routerSeries returns the sum of each selector in a rule, in order, from a router's metrics.
func routerSeries(t *testing.T, expr, metrics string) (sums []float64) {
	for _, m := range routerSelector.FindAllStringSubmatch(expr, -1) {
		lines := strings.Split(metrics, "\n")
		for _, matcher := range labelMatcher.FindAllStringSubmatch(m[2], -1) {
			matches := regexp.MustCompile(matcher[1] + `="(?:` + matcher[3] + `)"`)
			lines = slices.DeleteFunc(lines, func(line string) bool { return matches.MatchString(line) == (matcher[2] == "!=") })
		}
		sums = append(sums, sumSeries(t, strings.Join(lines, "\n"), m[1], nil))
	}
	return sums
}

// expectRouterAlert is expectAlerts for a rule with several selectors, whose sums formula combines as the rule does.
func expectRouterAlert(t *testing.T, url, alert string, formula func(sums []float64) float64) (awaitFault func(probe func())) {
	expr := alertRules(t)[alert]
	bound := finalBound.FindStringSubmatch(expr)
	threshold, err := strconv.ParseFloat(bound[2], 64)
	if err != nil {
		t.Fatal(err)
	}
	read := func() []float64 {
		_, text := call(t, "GET", url+"/metrics", nil, nil)
		return routerSeries(t, expr, text)
	}
	holds := func(sums []float64) bool {
		return bound[1] == ">" && formula(sums) > threshold || bound[1] == "<" && formula(sums) < threshold
	}
	base := read()
	if holds(base) {
		t.Fatalf("the condition of %s holds before its fault: %v", alert, base)
	}
	return func(probe func()) {
		t.Helper()
		await(t, time.Minute, func() string {
			probe()
			sums := read()
			for i, selector := range routerSelector.FindAllString(expr, -1) {
				if strings.Contains(expr, selector+"[") { // a rate or an increase
					sums[i] -= base[i]
				}
			}
			if !holds(sums) {
				time.Sleep(50 * time.Millisecond)
				return fmt.Sprintf("the fault did not meet the condition of %s: %v", alert, sums)
			}
			return ""
		})
	}
}

func ratio(sums []float64) float64 { return sums[0] / sums[1] }

// expectAbsence checks that a process exports the metric whose absence an alert detects, until it is killed.
func expectAbsence(t *testing.T, url, alert string, kill func()) {
	t.Helper()
	name := routerSelector.FindStringSubmatch(alertRules(t)[alert])[1]
	if _, text := call(t, "GET", url+"/metrics", nil, nil); !strings.Contains(text, "\n"+name+" ") {
		t.Errorf("%s reads %s, which %s does not export", alert, name, url)
	}
	kill()
	if resp, err := http.Get(url + "/metrics"); err == nil {
		resp.Body.Close()
		t.Errorf("%s cannot fire: the scrape of a killed process succeeds", alert)
	}
}

func TestAlertsOfTheRouters(t *testing.T) {
	testtier.Long.Require(t)
	overlap(t, mostlyIdle)
	c := startCluster(t, 0)
	node := c.start("n1").url
	prompt := makePrompt(1, 0, 8, 0)
	var cached, status atomic.Int64
	cached.Store(int64(len(prompt)))
	status.Store(http.StatusOK)
	engine := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		w.Header().Set("Content-Type", "application/json")
		switch r.URL.Path {
		case "/v1/models":
			fmt.Fprint(w, `{"data":[{"id":"m"}]}`)
		case "/v1/completions":
			w.WriteHeader(int(status.Load()))
			fmt.Fprintf(w, `{"usage":{"prompt_tokens":%d,"prompt_tokens_details":{"cached_tokens":%d}}}`, len(prompt), cached.Load())
		case "/tokenize":
			http.Error(w, "broken", http.StatusInternalServerError)
		}
	}))
	defer engine.Close()
	e := newManualEngine(t, newSockets(t), node, "m", 1, func(e *manualEngine) { e.serving = engine.URL })
	e.store(prompt, 0, 8, indexer.Device)
	e.settle(prompt)

	at, err := rig.FreeAddresses(2)
	if err != nil {
		t.Fatal(err)
	}
	var routers []*rig.Process
	for i, address := range at {
		p, err := (&rig.Launcher{Command: []string{c.bin}, Dir: c.dir}).Run(fmt.Sprint("proxy", i), "proxy", "--server", node, "--listen", address)
		if err != nil {
			t.Fatal(err)
		}
		defer p.Stop()
		if err := p.AwaitHTTP(t.Context(), "http://"+address+"/ready"); err != nil {
			t.Fatal(err)
		}
		routers = append(routers, p)
	}
	await(t, time.Minute, func() string {
		if n := metricAt(t, node, "kvcluster_routers", `state="reporting"`); n != 2 {
			return fmt.Sprintf("%v routers report, want 2", n)
		}
		return ""
	})
	atTheNode := expectAlerts(t, []string{node}, "KVClusterRouterVanished", "KVClusterEnginesOut")
	routers[1].Kill()

	proxy := "http://" + at[0]
	send := func(prompt any) func() {
		return func() { call(t, "POST", proxy+"/v1/completions", map[string]any{"model": "m", "prompt": prompt}, nil) }
	}
	send(prompt)()

	fired := expectRouterAlert(t, proxy, "KVClusterPredictedHitsMissing", func(sums []float64) float64 { return (sums[0] - sums[1]) / sums[2] })
	cached.Store(0)
	fired(send(prompt))

	expectRouterAlert(t, proxy, "KVClusterRoutingWithoutScores", ratio)(send("text for the broken tokenizer"))

	fired = expectRouterAlert(t, proxy, "KVClusterRequestsRejected", ratio)
	status.Store(http.StatusBadRequest)
	fired(send(prompt))

	failing := expectRouterAlert(t, proxy, "KVClusterRequestsFail", ratio)
	manyOut := expectRouterAlert(t, proxy, "KVClusterManyEnginesOut", ratio)
	fired = expectRouterAlert(t, proxy, "KVClusterEngineErrors", ratio)
	status.Store(http.StatusInternalServerError)
	fired(send(prompt))

	fired = expectRouterAlert(t, proxy, "KVClusterRouterRefuses", func(sums []float64) float64 { return sums[0] })
	engine.Close()
	fired(send(prompt))
	manyOut(send(prompt))
	failing(send(prompt))
	atTheNode()

	fired = expectRouterAlert(t, proxy, "KVClusterModelWithoutWorkers", func(sums []float64) float64 { return sums[0] })
	call(t, "POST", node+"/unregister", map[string]any{"instance_id": 1, "model_name": "m"}, nil)
	fired(send(prompt))
	await(t, time.Minute, func() string {
		send(prompt)()
		if _, text := call(t, "GET", node+"/status", nil, nil); !strings.Contains(text, `"requests_failing"`) || !strings.Contains(text, `"model_without_workers"`) {
			return "the problems are missing in " + text
		}
		return ""
	})
	expectAbsence(t, proxy, "KVClusterNoRouters", func() { routers[0].Kill() })
}
