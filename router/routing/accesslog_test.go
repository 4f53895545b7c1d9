package routing_test

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/tidwall/gjson"

	"github.com/kvcluster/kvcluster/router/routing"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/routingtest"
)

func TestAccessLogHasOneLineForEachRequestAndNoSecret(t *testing.T) {
	runScenario(t, func(s *scenario) {
		path := filepath.Join(s.TempDir(), "access.log")
		log := checked(routing.OpenAccessLog(path, "x-trace-id", false))
		s.Cleanup(log.Close)
		s.start(1, func(cfg *routing.Config) { cfg.AccessLog = log })
		s.credit("e1", 4)
		read := func() string { return string(checked(os.ReadFile(path))) }
		lines := 0
		want := func(fields, values string) {
			s.Helper()
			lines++
			routingtest.Await(s.T, fmt.Sprint(lines, " lines"), func() string { return fmt.Sprint(strings.Count(read(), "\n"), " lines") })
			line := strings.Split(read(), "\n")[lines-1]
			if got := gjson.Get(line, "["+fields+"]").Raw; got != values || !gjson.Valid(line) {
				s.Errorf("got %s, want %s in %s", got, values, line)
			}
		}
		const prompt = `{"model":"m","stream":true,"prompt":"secret"}`
		respond := func(events string) { s.engines[1].Reply(request.CompletionsPath, "data: "+events+"\n\n") }

		respond(`{"choices":[{"text":"secret"}],"usage":{"prompt_tokens":5,"prompt_tokens_details":{"cached_tokens":2}}}`)
		s.post(request.CompletionsPath+"?key=secret", prompt, "X-Trace-Id", `a"b`)
		want("trace_id,method,path,model,status,error,attempts,worker,rank,basis,prompt_tokens,predicted_tokens,cached_tokens",
			`["a\"b","POST","/v1/completions","m",200,1,"e1",0,"cache",5,4,2]`)
		times := gjson.GetMany(read(), "routing_ms", "first_token_ms", "duration_ms")
		if !(0 < times[0].Num && times[0].Num < times[1].Num && times[1].Num <= times[2].Num) {
			s.Errorf("the times are out of order: %s", read())
		}

		respond(`{"error":{"code":500}}`)
		s.post(request.CompletionsPath, prompt, "Authorization", "Bearer secret")
		want("status,error,worker,cached_tokens", `[200,"500","e1"]`)

		s.fetch(s.url+routing.ModelsPath, "")
		want("method,path,status,error,prompt_tokens", `["GET","/v1/models",200]`)

		s.fetch(s.url+"/secret", "")
		want("path,status", `["unknown",404]`)

		s.fetch(s.url+request.ResponsesPath+"/resp_secret", "")
		want("path,status", `["/v1/responses/*",404]`)

		s.index.List()
		s.await("ranks 0\n")
		s.post(request.CompletionsPath, prompt)
		want("model,status,error,attempts,worker", `["m",503,"no_workers",0]`)
		if strings.Contains(read(), "secret") {
			s.Errorf("the log has a secret:\n%s", read())
		}
	})
}

func TestAccessLogCountsRetries(t *testing.T) {
	s := &scenario{frontEnd: frontEnd{T: t}, launch: startProxy, index: routingtest.NewFake(t)}
	s.engines = []*routingtest.Fake{routingtest.NewEngine(t), routingtest.NewEngine(t)}
	path := filepath.Join(t.TempDir(), "access.log")
	log := checked(routing.OpenAccessLog(path, "x-trace-id", false))
	t.Cleanup(log.Close)
	s.start(1, func(cfg *routing.Config) { cfg.AccessLog = log })
	s.credit("e0", 4)
	s.engines[0].Fail(request.CompletionsPath, http.StatusServiceUnavailable)
	s.complete(tokenPrompt(1, 5))
	routingtest.Await(t, `[[200,2,"e1",0]]`, func() string {
		return gjson.GetBytes(checked(os.ReadFile(path)), "..#.[status,attempts,worker,predicted_tokens]").Raw
	})
}

func TestAccessLogRefusesCredentialsAndABadPath(t *testing.T) {
	dir := t.TempDir()
	for want, args := range map[string][2]string{
		"would copy credentials": {filepath.Join(dir, "log"), "x-api-key"},
		"no such file":           {filepath.Join(dir, "missing", "log"), "x-trace-id"},
	} {
		if _, err := routing.OpenAccessLog(args[0], args[1], false); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v, want %q", err, want)
		}
	}
}

func TestStreamThatTheDrainCutsHasAnError(t *testing.T) {
	throughBothFrontEnds(t, func(t *testing.T, start startFunc) {
		path := filepath.Join(t.TempDir(), "access.log")
		log := checked(routing.OpenAccessLog(path, "x-trace-id", false))
		index, engine := routingtest.NewFake(t), routingtest.NewEngine(t)
		index.List(routingtest.Worker("e1", "default", engine.URL))
		engine.Handle(request.CompletionsPath, func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Content-Type", "text/event-stream")
			for r.Context().Err() == nil && len(checked(os.ReadFile(path))) == 0 { // the small gateway outlasts its picker
				fmt.Fprint(w, `data: {"choices":[{"text":"a"}]}`+"\n\n")
				w.(http.Flusher).Flush()
				time.Sleep(10 * time.Millisecond)
			}
		})
		t.Run("until the stop", func(t *testing.T) {
			cfg := routingtest.Config(index)
			cfg.AccessLog = log
			url := start(t, cfg).url
			res := checked(http.Post(url+request.CompletionsPath, "application/json", strings.NewReader(`{"model":"m","stream":true,"prompt":"a"}`)))
			go io.Copy(io.Discard, res.Body)
		})
		log.Close()
		line := string(checked(os.ReadFile(path)))
		if got := gjson.Get(line, "[status,error]").Raw; got != `[200,"shutdown"]` {
			t.Errorf("got %s in %q", got, line)
		}
	})
}
