package routing_test

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/tidwall/gjson"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/routing"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/routingtest"
)

const namedSource = "kv_transfer_params.remote_kv_source"

// startDrainedSource starts engines that can pull. The last one is draining, and holds 2,048 tokens of every prompt in
// host memory and 3,000 on its device. It returns once a pull from that engine is predicted on each other one.
func (s *scenario) startDrainedSource(options ...func(*routing.Config)) {
	var workers []api.Worker
	for i, e := range s.engines {
		e.Reply("/v1/models", `{"data":[{"id":"m","owned_by":"vllm","root":"/weights"}]}`)
		e.Reply("/version", `{"version":"0.36.0"}`)
		e.Reply("/metrics", `vllm:kv_offload_config_info{engine="0",tier="1:p2p"} 1.0`+"\n")
		for _, path := range []string{request.CompletionsPath, request.ChatPath} {
			e.Handle(path, reportPull)
		}
		w := routingtest.Worker(fmt.Sprint("e", i), "default", e.URL)
		l := w.Listeners["0"]
		l.PullAddress = fmt.Sprint("host", i)
		w.Listeners["0"] = l
		w.BlockSize = 16
		w.Draining = i == len(s.engines)-1
		workers = append(workers, w)
	}
	s.index.List(workers...)
	held := api.Score{GPU: 3000, CPU: 3000, Disk: 3000, DP: map[string]uint64{"0": 3000}, Prefixes: map[string]api.Prefixes{"0": {CPU: 2048}}}
	s.index.Reply("/query", string(checked(json.Marshal(api.Scores{Instances: map[string]api.Score{fmt.Sprint("e", len(s.engines)-1): held}}))))
	cfg := routingtest.Config(s.index)
	cfg.ProbeInterval = 100 * time.Millisecond
	for _, option := range options {
		option(&cfg)
	}
	s.frontEnd = s.launch(s.T, cfg)
	s.await("engines_without_models 0\n")
	pulled := map[string]bool{}
	first := 1000
	routingtest.Await(s.T, fmt.Sprint(len(s.engines)-1, " pull"), func() string {
		first++
		if res := s.complete(tokenPrompt(first, 3001)); res.Header.Get("X-Kvcluster-Predicted-Tokens") == "2048" {
			pulled[res.Header.Get("X-Kvcluster-Worker")] = true
		}
		return fmt.Sprint(len(pulled), " pull")
	})
}

// reportPull responds with the request's connector options, and with a hit if they name a source.
func reportPull(w http.ResponseWriter, r *http.Request) {
	body := checked(io.ReadAll(r.Body))
	if gjson.GetBytes(body, "logprobs").Exists() {
		fmt.Fprint(w, `{"choices":[{"logprobs":{"top_logprobs":[{"a":-1}]}}]}`)
		return
	}
	cached := 0
	if gjson.GetBytes(body, namedSource).Exists() {
		cached = 2048
	}
	options := gjson.GetBytes(body, "{kv_transfer_params}").Raw
	fmt.Fprintf(w, `{"request":%s,"usage":{"completion_tokens":1,"prompt_tokens_details":{"cached_tokens":%d}}}`, options, cached)
}

func promptWith(first int, members string) string {
	return fmt.Sprintf(`{"model":"m",%s"prompt":[%d%s]}`, members, first, strings.Repeat(",1", 3000))
}

func TestMovedRequestNamesItsSource(t *testing.T) {
	runScenario(t, func(s *scenario) {
		path := filepath.Join(s.TempDir(), "access.log")
		log := checked(routing.OpenAccessLog(path, "x-trace-id", false))
		s.Cleanup(log.Close)
		s.startDrainedSource(func(cfg *routing.Config) { cfg.AccessLog = log })

		ids := map[string]bool{}
		for i, members := range []string{"", `"kv_transfer_params":null,`, `"n":2,`, `"kv_transfer_params":{"max_offload_tokens":7},`} {
			res, text := s.post(request.CompletionsPath, promptWith(i, members), "X-Trace-Id", fmt.Sprint("request", i))
			source := gjson.Get(text, "request."+namedSource)
			if got := source.Get("[remote_host,remote_port]").Raw; got != `["host2",5710]` || res.Header.Get("X-Kvcluster-Predicted-Tokens") != "2048" {
				s.Errorf("with %s the engine got %s, and the prediction is %q", members, text, res.Header.Get("X-Kvcluster-Predicted-Tokens"))
			}
			ids[source.Get("kv_request_id").Str] = true
			if i == 3 && gjson.Get(text, "request.kv_transfer_params.max_offload_tokens").Int() != 7 {
				s.Errorf("the client's option is lost: %s", text)
			}
		}
		if len(ids) != 4 || ids[""] {
			s.Errorf("four pulls have the IDs %v", ids)
		}

		read := func() string { return string(checked(os.ReadFile(path))) }
		routingtest.Await(s.T, `"request0"`, read)
		line := gjson.Get(read(), `..#(trace_id=="request0")`)
		if got := line.Get("[predicted_tokens,cached_tokens,source,source_rank,pulled_tokens]").Raw; got != `[2048,2048,"e2",0,2048]` {
			s.Errorf("the access log has %s", line.Raw)
		}
		s.await("unannounced_cached_tokens_total 0\n")
		for _, series := range []string{"predicted", "actual"} {
			if text := s.metrics(); !strings.Contains(text, series+`_cached_tokens_total{model="m",tier="peer"} `) ||
				strings.Contains(text, series+`_cached_tokens_total{model="m",tier="peer"} 0`) ||
				!strings.Contains(text, series+`_cached_tokens_total{model="m",tier="pool"} 0`) {
				s.Errorf("the %s tokens are not those of a peer:\n%s", series, text)
			}
		}
	})
}

func TestRequestsThatNameNoSource(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.startDrainedSource()
		tokens := "[1" + strings.Repeat(",1", 3000) + "]"
		for _, body := range []string{
			`{"model":"m","prompt":[` + tokens + "," + tokens + "]}",
			promptWith(1, `"prompt_logprobs":1,`),
			promptWith(2, `"kv_transfer_params":{"max_load_tokens":16},`),
			promptWith(3, `"vllm_xargs":{"kv_transfer_params":{"max_offload_tokens":0}},`),
		} {
			if res, text := s.post(request.CompletionsPath, body); res.StatusCode != http.StatusOK || strings.Contains(text, "remote_kv_source") {
				s.Errorf("%.90s: status %d, %s", body, res.StatusCode, text)
			}
		}
		own := `"kv_transfer_params":{"remote_kv_source":{"kv_request_id":"a","remote_host":"host2","remote_port":5710}},`
		if res := s.complete(promptWith(4, own)); res.StatusCode != http.StatusForbidden {
			s.Errorf("a client that names a peer gets status %d", res.StatusCode)
		}
	})
}

// The source holds the prompt under one salt. vLLM's block hashes include the salt too, so even a wrong source would
// supply nothing.
func TestSourceIsNamedOnlyUnderItsSalt(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.startDrainedSource()
		s.index.Handle("/query", func(w http.ResponseWriter, r *http.Request) {
			scores := api.Scores{Instances: map[string]api.Score{}}
			if gjson.GetBytes(checked(io.ReadAll(r.Body)), "cache_salt").Str == "a" {
				scores.Instances["e2"] = api.Score{CPU: 2048, Disk: 2048, DP: map[string]uint64{"0": 0}, Prefixes: map[string]api.Prefixes{"0": {CPU: 2048}}}
			}
			_ = json.NewEncoder(w).Encode(scores) // the router reports a broken response
		})
		for i, members := range []string{`"cache_salt":"a",`, `"cache_salt":"b",`, "", `"cache_salt":"a","extra_key":"b",`} {
			_, text := s.post(request.CompletionsPath, promptWith(1, members))
			if named := gjson.Get(text, "request."+namedSource).Exists(); named != (i == 0) {
				s.Errorf("with %s the engine got %s", members, text)
			}
		}
	})
}

func TestTrustedClientKeepsItsOwnSource(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.startDrainedSource(func(cfg *routing.Config) { cfg.AllowSidecarHeaders = true })
		_, text := s.post(request.CompletionsPath, promptWith(1, `"kv_transfer_params":{"remote_kv_source":{"remote_host":"own"}},`))
		if got := gjson.Get(text, "request."+namedSource).Raw; got != `{"remote_host":"own"}` {
			s.Errorf("the engine got the source %s", got)
		}
	})
}

// The first engine refuses the request. The second one has other weights, so it must not get the first one's source.
func TestRetryDropsTheSource(t *testing.T) {
	s := &scenario{frontEnd: frontEnd{T: t}, launch: startProxy, index: routingtest.NewFake(t)}
	for range 3 {
		s.engines = append(s.engines, routingtest.NewEngine(t))
	}
	s.startDrainedSource()
	s.engines[1].Reply("/v1/models", `{"data":[{"id":"m","owned_by":"vllm","root":"/other"}]}`)
	first := 0
	routingtest.Await(t, "e0 e0 e0 e0 e0 e0 e0 e0 ", func() (workers string) { // only e0 has credit now
		for range 8 {
			first++
			workers += s.complete(promptWith(first, "")).Header.Get("X-Kvcluster-Worker") + " "
		}
		return workers
	})
	s.engines[0].Fail(request.CompletionsPath, http.StatusServiceUnavailable)
	res, text := s.post(request.CompletionsPath, promptWith(0, `"kv_transfer_params":{"max_offload_tokens":7},`))
	refused, _ := s.engines[0].Last(request.CompletionsPath)
	if got := gjson.Get(text, "request.kv_transfer_params").Raw; got != `{"max_offload_tokens":7}` || !gjson.Get(refused, namedSource).Exists() {
		t.Errorf("the retry on %s has the options %s", res.Header.Get("X-Kvcluster-Worker"), got)
	}
}
