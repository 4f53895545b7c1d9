package routing_test

import (
	"bytes"
	"fmt"
	"io"
	"math"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/tidwall/gjson"

	"github.com/kvcluster/kvcluster/chaos/mock/mockengine"
	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/cmd/kvcluster/live"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/routingtest"
)

const repository = "../../"

var mockUsage = regexp.MustCompile(`"prompt_tokens":(\d+),"prompt_tokens_details":\{"cached_tokens":(\d+)`)

// rewriteResponses lets respond replace the response to each generation, given the engine's own counts.
func rewriteResponses(engine http.Handler, respond func(w http.ResponseWriter, r *http.Request, body string, prompt, cached int)) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !request.HasPrompt(r.URL.Path) {
			engine.ServeHTTP(w, r)
			return
		}
		body := checked(io.ReadAll(r.Body))
		r.Body = io.NopCloser(bytes.NewReader(body))
		recorded := httptest.NewRecorder()
		engine.ServeHTTP(recorded, r)
		if usage := mockUsage.FindStringSubmatch(recorded.Body.String()); usage != nil {
			respond(w, r, string(body), checked(strconv.Atoi(usage[1])), checked(strconv.Atoi(usage[2])))
		} else {
			http.Error(w, recorded.Body.String(), http.StatusBadRequest)
		}
	})
}

// usageForms are responses. The first omits a count of 0, as SGLang does.
var usageForms = []string{
	`{"usage":{"prompt_tokens":PROMPT,"completion_tokens":9,"prompt_tokens_details":DETAILS}}`,
	`data: {"usage":{"prompt_tokens":PROMPT,"completion_tokens":9,"prompt_tokens_details":{"cached_tokens":CACHED}}}`,
	`{"usage":{"input_tokens":PROMPT,"output_tokens":9,"input_tokens_details":{"cached_tokens":CACHED}}}`,
	`data: {"type":"response.completed","response":{"usage":{"input_tokens":PROMPT,"input_tokens_details":{"cached_tokens":CACHED}}}}`,
	`{"usage":{"input_tokens":REST,"output_tokens":9,"cache_read_input_tokens":CACHED,"cache_creation_input_tokens":0}}`,
	`data: {"type":"message_start","message":{"usage":{"input_tokens":PROMPT}}}` + "\n\n" +
		`data: {"type":"message_delta","usage":{"input_tokens":REST,"output_tokens":9,"cache_read_input_tokens":CACHED}}`,
	`{"meta_info":{"prompt_tokens":PROMPT,"completion_tokens":9,"cached_tokens":CACHED}}`,
}

// usageForm lets half of the conversations stream without usage.
func usageForm(conversation int) string {
	if conversation%2 == 1 {
		return `data: {"choices":[{"delta":{"content":"token"},"finish_reason":"stop"}]}`
	}
	return usageForms[conversation/2]
}

// engineCounts is the truth about hits.
type engineCounts struct{ prompt, cached atomic.Int64 }

func (c *engineCounts) front(_ int, engine *mockengine.Server) http.Handler {
	return rewriteResponses(engine, func(w http.ResponseWriter, r *http.Request, _ string, prompt, cached int) {
		c.prompt.Add(int64(prompt))
		c.cached.Add(int64(cached))
		details := "null"
		if cached > 0 {
			details = fmt.Sprintf(`{"cached_tokens":%d}`, cached)
		}
		counts := strings.NewReplacer("PROMPT", fmt.Sprint(prompt), "CACHED", fmt.Sprint(cached), "REST", fmt.Sprint(prompt-cached), "DETAILS", details)
		fmt.Fprint(w, counts.Replace(usageForm(checked(strconv.Atoi(r.Header.Get("Conversation"))))), "\n\n")
	})
}

// Without --enable-prompt-tokens-details, vLLM states its cached tokens only in the Responses API.
func TestHitsCountAsReportedOnlyForTheAPIThatReportsThem(t *testing.T) {
	runScenario(t, func(s *scenario) {
		for _, e := range s.engines {
			e.Reply(request.ResponsesPath, `{"usage":{"input_tokens":5,"output_tokens":1,"input_tokens_details":{"cached_tokens":4}}}`)
			e.Reply(request.CompletionsPath, `{"usage":{"prompt_tokens":5,"completion_tokens":1}}`)
		}
		s.engines = s.engines[:1]
		s.start(1)
		s.post(request.ResponsesPath, `{"model":"m","input":"a"}`)
		s.await("reported_prompt_tokens_total 5\n")
		s.complete(tokenPrompt(0, 5))
		s.await("prompt_tokens_total 10\n")
		s.await("requests_in_flight 0\n")
		s.await("reported_prompt_tokens_total 5\n")
	})
}

// The engine has loaded more from its host memory than the index knew of.
func TestBestHitIsNotBelowTheReportedOne(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.engines[1].Reply(request.CompletionsPath, `{"usage":{"prompt_tokens":20,"prompt_tokens_details":{"cached_tokens":16}}}`)
		s.start(1)
		s.credit("e1", 12)
		s.complete(tokenPrompt(0, 20))
		s.await("actual_cached_tokens_total 16\n")
		s.await("best_cached_tokens_total 16\n")
	})
}

func TestEveryScreenShowsTheEnginesHitRate(t *testing.T) {
	testtier.System.Require(t)
	if out, err := exec.Command(repository + "deploy/promtool.sh").CombinedOutput(); err != nil {
		t.Fatalf("cannot install promtool; put it on PATH: %v\n%s", err, out)
	}
	sideBySide(t, map[string]func(*testing.T){
		"long messages":   func(t *testing.T) { compareHitRates(t, 5, 1000, "ok") },
		"cached replies":  func(t *testing.T) { compareHitRates(t, 10, 50, strings.Repeat("token ", replyTokens)) },
		"changed replies": func(t *testing.T) { compareHitRates(t, 10, 50, strings.Repeat("other ", replyTokens)) },
	})
}

const replyTokens = 200

func compareHitRates(t *testing.T, turns, userTokens int, reply string) {
	var counts engineCounts
	s := startLiveSite(t, 2, 1, mockengine.Config{}, counts.front)
	conversations := 2 * len(usageForms)
	for turn := range turns {
		for id := range conversations {
			later := fmt.Sprintf(`,{"role":"assistant","content":%q},{"role":"user","content":%q}`, reply, mockText(id, userTokens))
			body := fmt.Sprintf(`{"model":"m","max_tokens":%d,"stream":%v,"messages":[{"role":"user","content":%q}%s]}`,
				replyTokens, strings.HasPrefix(usageForm(id), "data"), mockText(id, 1000), strings.Repeat(later, turn))
			s.post(request.ChatPath, body, "Conversation", fmt.Sprint(id))
		}
	}
	routingtest.Await(t, fmt.Sprintf(`"total":{"requests":%d,`, turns*conversations), s.status)
	truth := float64(counts.cached.Load()) / float64(counts.prompt.Load())
	shown := s.shownHitRates()
	t.Logf("the engines have %.3f; shown: %v", truth, shown)
	for name, rate := range shown {
		if !(math.Abs(rate-truth) <= 0.02) { // also if it is missing
			t.Errorf("%s is %.3f, want %.3f", name, rate, truth)
		}
	}
	if problems := gjson.Get(s.status(), "problems").Raw; strings.Contains(problems, "unannounced_hits") {
		t.Errorf("a false alarm: %s", problems)
	}
	s.checkPrometheus(truth)
}

// shownHitRates returns the rates that status prints, and those of the counts that the dashboard divides.
func (s *liveSite) shownHitRates() map[string]float64 {
	status := s.status()
	ratio := func(object, part, whole string) float64 {
		counts := gjson.Get(status, object)
		return counts.Get(part).Float() / counts.Get(whole).Float()
	}
	shown := map[string]float64{
		"matched":   ratio("matches", "matched_blocks", "queried_blocks"),
		"best":      ratio("routing.total", "best_cached_tokens", "prompt_tokens"),
		"predicted": ratio("routing.total", "predicted_cached_tokens", "prompt_tokens"),
		"reported":  ratio("routing.total", "reported_cached_tokens", "reported_prompt_tokens"),
		"paired":    ratio("routing.total", "reported_predicted_tokens", "reported_prompt_tokens"),
	}
	index := checked(client.New(s.index, time.Minute))
	defer index.Close()
	var screen strings.Builder
	if err := live.Summary(&screen, "", nil, checked(live.Take(s.Context(), index))); err != nil {
		s.Fatal(err)
	}
	for _, name := range []string{"matched", "best", "predicted", "reported"} {
		shown["status "+name] = math.NaN()
		if m := regexp.MustCompile(name + ` +(\d+)%`).FindStringSubmatch(screen.String()); m != nil {
			shown["status "+name] = checked(strconv.ParseFloat(m[1], 64)) / 100
		}
	}
	return shown
}

// checkPrometheus evaluates Grafana's hit rates and the alert's ratio, as if the traffic recurred every minute.
func (s *liveSite) checkPrometheus(truth float64) {
	_, ofNode := s.fetch("http://"+s.index+"/metrics", "")
	tests := "tests:\n- interval: 1m\n  input_series:\n"
	for _, m := range regexp.MustCompile(`(?m)^(kvcluster_\w+_(?:tokens|blocks)_total\S*) (\S+)$`).FindAllStringSubmatch(ofNode+s.metrics(), -1) {
		tests += fmt.Sprintf("  - {series: %q, values: 0+%.0fx10}\n", m[1], checked(strconv.ParseFloat(m[2], 64)))
	}
	alerts := string(checked(os.ReadFile(repository + "deploy/alerts.yml")))
	wanted := map[string]float64{regexp.MustCompile(`expr: (.*actual_cached_tokens.*) < `).FindStringSubmatch(alerts)[1]: 1}
	grafana := checked(os.ReadFile(repository + "deploy/grafana.json"))
	for _, title := range []string{"Queried blocks matched", "Cache hit rate"} {
		queries := gjson.GetBytes(grafana, fmt.Sprintf(`panels.#(title==%q).targets.#.expr`, title)).Array()
		if len(queries) == 0 {
			s.Errorf("Grafana has no panel %q", title)
		}
		for _, query := range queries {
			withInterval := strings.ReplaceAll(query.Str, "$__rate_interval", "4m")
			wanted[os.Expand(withInterval, func(string) string { return ".*" })] = truth
		}
	}
	tests += "  promql_expr_test:\n"
	for query, want := range wanted {
		near := fmt.Sprintf("abs((%s) - %f) < bool 0.02", query, want)
		tests += fmt.Sprintf("  - {expr: %q, eval_time: 10m, exp_samples: [{labels: '{}', value: 1}]}\n", near)
	}
	file := filepath.Join(s.TempDir(), "tests.yml")
	if err := os.WriteFile(file, []byte(tests), 0o644); err != nil {
		s.Fatal(err)
	}
	if out, err := exec.Command(repository+"bin/promtool", "test", "rules", file).CombinedOutput(); err != nil {
		s.Errorf("promtool: %v\n%s", err, out)
	}
}
