//go:build ondemand

package inferencesim

import (
	"bufio"
	"flag"
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/tidwall/gjson"

	"github.com/kvcluster/kvcluster/chaos/rig"
)

var (
	simulator = flag.String("simulator", "", "the llm-d-inference-sim executable")
	ourBinary = flag.String("kvcluster", "", "the kvcluster executable")
	baseline  = flag.String("baseline", "", "another kvcluster executable to compare with")
)

// A request takes a slot for about 2.2 s, so the load fills three quarters of the slots.
var slots = []int{12, 12, 12, 4}

const (
	requests, perSecond   = 700, 14
	prefixes, prefixWords = 24, 1500
	meanOutput            = 50
	model                 = "sim"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func start(t *testing.T, ready string, command ...string) {
	p, err := (&rig.Launcher{Command: command, Dir: t.TempDir(), Env: []string{"POD_IP=127.0.0.1"}}).Run("process")
	must(t, err)
	t.Cleanup(func() {
		if p.Kill(); t.Failed() {
			t.Logf("%s:\n%s", command[0], rig.LastLines(p.Log, 15))
		}
	})
	must(t, p.AwaitHTTP(t.Context(), ready))
}

// startSite returns the proxy's URL. Without a proxy it returns those of the simulators.
func startSite(t *testing.T, binary string, withProxy bool) (urls []string) {
	at, err := rig.FreeAddresses(2 + 2*len(slots))
	must(t, err)
	index, proxy := "http://"+at[0], "http://"+at[1]
	start(t, index+"/ready", binary, "serve", "--listen", at[0])
	for i, n := range slots {
		_, port, _ := net.SplitHostPort(at[2+2*i])
		_, events, _ := net.SplitHostPort(at[3+2*i])
		url := "http://127.0.0.1:" + port
		register := fmt.Sprintf("register sim%d tcp://*:%s --server %s --model %s --block-size 16 --serving-url %s", i, events, index, model, url)
		if out, err := exec.Command(binary, strings.Fields(register)...).CombinedOutput(); err != nil {
			t.Fatalf("%s: %v: %s", register, err, out)
		}
		start(t, url+"/health", append([]string{*simulator}, strings.Fields(fmt.Sprintf(
			"--model %s --force-dummy-tokenizer --port %s --max-num-seqs %d --max-model-len 4096 --seed 1 "+
				"--latency-calculator per-token --prefill-overhead 20ms --prefill-time-per-token 200us --inter-token-latency 35ms --time-factor-under-load 1.3 "+
				"--enable-kvcache --kv-cache-size 1500 --block-size 16 --use-vllm-map-event-format --zmq-endpoint tcp://127.0.0.1:%s", model, port, n, events))...)...)
		urls = append(urls, url)
	}
	if !withProxy {
		return urls
	}
	start(t, proxy+"/ready", binary, "proxy", "--server", index, "--listen", at[1])
	return []string{proxy}
}

type sample struct {
	firstToken     time.Duration
	prompt, cached int64
	basis          string
}

func complete(url, body string) (s sample, err error) {
	began := time.Now()
	res, err := (&http.Client{Timeout: 3 * time.Minute}).Post(url+"/v1/completions", "application/json", strings.NewReader(body))
	if err != nil {
		return s, err
	}
	defer res.Body.Close()
	s.basis = res.Header.Get("X-Kvcluster-Basis")
	for lines := bufio.NewScanner(res.Body); lines.Scan(); {
		data, isEvent := strings.CutPrefix(lines.Text(), "data: ")
		if isEvent && s.firstToken == 0 {
			s.firstToken = time.Since(began)
		}
		if usage := gjson.Get(data, "usage"); isEvent && usage.IsObject() {
			s.prompt, s.cached = usage.Get("prompt_tokens").Int(), usage.Get("prompt_tokens_details.cached_tokens").Int()
		}
	}
	if s.prompt == 0 {
		err = fmt.Errorf("%s without usage", res.Status)
	}
	return s, err
}

func words(random *rand.Rand, n int) string {
	var text strings.Builder
	for range n {
		fmt.Fprintf(&text, "w%d ", random.IntN(1000))
	}
	return text.String()
}

// play sends each request to the URL with the fewest in flight, and returns the samples after the first fifth.
func play(t *testing.T, urls []string) []sample {
	random, samples, inFlight := rand.New(rand.NewPCG(1, 1)), make([]sample, requests), make([]int, len(urls))
	var mu sync.Mutex
	var clients sync.WaitGroup
	due := time.Now()
	for i := range samples {
		prompt := words(rand.New(rand.NewPCG(random.Uint64N(prefixes), 2)), prefixWords) + words(random, 50)
		body := fmt.Sprintf(`{"model":%q,"prompt":%q,"max_tokens":%d,"ignore_eos":true,"stream":true,"stream_options":{"include_usage":true}}`,
			model, prompt, meanOutput/2+random.IntN(meanOutput))
		due = due.Add(time.Duration(random.ExpFloat64() / perSecond * float64(time.Second)))
		time.Sleep(time.Until(due))
		mu.Lock()
		target := slices.Index(inFlight, slices.Min(inFlight))
		inFlight[target]++
		mu.Unlock()
		clients.Go(func() {
			s, err := complete(urls[target], body)
			if err != nil {
				t.Errorf("request %d: %v", i, err)
			}
			mu.Lock()
			defer mu.Unlock()
			samples[i] = s
			inFlight[target]--
		})
	}
	clients.Wait()
	return samples[requests/5:]
}

// measure logs one router's latency, and returns its reuse and the share of requests with scores.
func measure(t *testing.T, name, binary string, withProxy bool) (reuse, scored float64) {
	t.Run(name, func(t *testing.T) {
		var waits []time.Duration
		var prompt, cached, withScores float64
		for _, s := range play(t, startSite(t, binary, withProxy)) {
			waits, prompt, cached = append(waits, s.firstToken.Round(time.Millisecond)), prompt+float64(s.prompt), cached+float64(s.cached)
			if s.basis == "cache" {
				withScores++
			}
		}
		slices.Sort(waits)
		n := len(waits)
		reuse, scored = cached/prompt, withScores/float64(n)
		t.Logf("reuse %.1f%%, scored %.0f%%, time to first token p50 %v, p90 %v, p99 %v", 100*reuse, 100*scored, waits[n/2], waits[n*9/10], waits[n*99/100])
	})
	return reuse, scored
}

// Latency depends on the machine, so it is only logged.
func TestProxyReusesMoreThanLeastRequests(t *testing.T) {
	rig.ClearSettings()
	ours, scored := measure(t, "proxy", *ourBinary, true)
	plain, _ := measure(t, "least-requests", *ourBinary, false)
	if *baseline != "" {
		measure(t, "baseline", *baseline, true)
	}
	if ours <= plain || scored < 0.9 {
		t.Errorf("the proxy scored %.0f%% of the requests and reused %.1f%%; least requests reused %.1f%%", 100*scored, 100*ours, 100*plain)
	}
}
