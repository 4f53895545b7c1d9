package proxy

import (
	"bufio"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/routingtest"
)

const (
	roleEvent    = `data: {"id":"1","choices":[{"index":0,"delta":{"role":"assistant","content":""},"finish_reason":null}]}` + "\n\n"
	createdEvent = "event: response.created\n" + `data: {"type":"response.created","sequence_number":0,"response":{"id":"resp_1"}}` + "\n\n"
	startEvent   = "event: message_start\n" + `data: {"type":"message_start","message":{"id":"msg_1"}}` + "\n\n"
	// vLLM sends this error for all its requests when its core process dies.
	deadCore = `{"error":{"message":"EngineCore encountered an issue.","type":"InternalServerError","param":null,"code":500}}`
)

// kill closes an engine's port and connections, as the end of its process would.
func kill(e *routingtest.Fake) {
	e.Listener.Close()
	e.CloseClientConnections()
}

// dying runs a handler, and then ends the engine.
func dying(e *routingtest.Fake, before http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		before(w, r)
		e.Listener.Close()
		panic(http.ErrAbortHandler)
	}
}

func nothing(http.ResponseWriter, *http.Request) {}

// firstOnly has the first request to a path of any engine served in one way, and all others in another.
func firstOnly(engines []*routingtest.Fake, path string, first func(*routingtest.Fake) http.HandlerFunc, others http.HandlerFunc) {
	var taken atomic.Bool
	for _, e := range engines {
		e.Handle(path, func(w http.ResponseWriter, r *http.Request) {
			if taken.Swap(true) {
				others(w, r)
			} else {
				first(e)(w, r)
			}
		})
	}
}

func requestsTo(engines []*routingtest.Fake, path string) (n int) {
	for _, e := range engines {
		n += e.Count(path)
	}
	return n
}

func TestRequestWithoutOutputSurvivesItsEngine(t *testing.T) {
	killedAfter := func(h http.HandlerFunc) func(*routingtest.Fake) http.HandlerFunc {
		return func(e *routingtest.Fake) http.HandlerFunc { return dying(e, h) }
	}
	coreDies := func(status int, h http.HandlerFunc) func(*routingtest.Fake) http.HandlerFunc {
		return func(e *routingtest.Fake) http.HandlerFunc {
			e.Fail("/health", http.StatusServiceUnavailable)
			return func(w http.ResponseWriter, r *http.Request) {
				if status != http.StatusOK {
					w.WriteHeader(status)
				}
				h(w, r)
			}
		}
	}
	halfABody := func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Length", "100")
		fmt.Fprint(w, `{"choices":[{"text":"a`)
		w.(http.Flusher).Flush()
	}
	for name, first := range map[string]func(*routingtest.Fake) http.HandlerFunc{
		"before the headers":        killedAfter(nothing),
		"within a plain body":       killedAfter(halfABody),
		"after a stream's headers":  killedAfter(events(": keep-alive\n\n")),
		"after an empty chunk":      killedAfter(events(roleEvent)),
		"after response.created":    killedAfter(events(createdEvent)),
		"after message_start":       killedAfter(events(startEvent)),
		"within the first event":    killedAfter(events(tokenEvent[:20])),
		"its core, with a status":   coreDies(http.StatusInternalServerError, func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, deadCore) }),
		"its core, within a stream": coreDies(http.StatusOK, events("data: "+deadCore+"\n\n", "data: [DONE]\n\n")),
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r, engines, _ := newFleetRig(t)
			firstOnly(engines, chatPath, first, events(roleEvent, tokenEvent))
			res, text := r.request("POST "+chatPath, `{"model":"m","stream":true,"messages":[]}`)
			if res.StatusCode != http.StatusOK || text != roleEvent+tokenEvent || requestsTo(engines, chatPath) != 2 {
				t.Errorf("after %d attempts: %d %q", requestsTo(engines, chatPath), res.StatusCode, text)
			}
			r.await("/metrics", "kvcluster_proxy_requests_in_flight 0\n")
			r.await("/metrics", "kvcluster_proxy_body_bytes 0\n")
			r.await("/metrics", `kvcluster_proxy_responses_total{result="ok"} 1`)
		})
	}
}

// The client has its headers when the engine dies, but must see only the second engine's response.
func TestOpenStreamContinuesOnAnotherEngine(t *testing.T) {
	const comment = ": keep-alive\n\n"
	second := strings.Replace(createdEvent, "resp_1", "resp_2", 1) + tokenEvent
	rejects := func(w http.ResponseWriter, _ *http.Request) { http.Error(w, "failed", http.StatusBadRequest) }
	for want, next := range map[string]http.HandlerFunc{comment + second: events(second), comment + "event: error\n": rejects} {
		t.Run("", func(t *testing.T) {
			t.Parallel()
			r, engines, _ := newFleetRig(t)
			opened := make(chan struct{})
			firstOnly(engines, request.ResponsesPath, func(e *routingtest.Fake) http.HandlerFunc {
				return dying(e, func(w http.ResponseWriter, req *http.Request) {
					events(comment, createdEvent)(w, req)
					<-opened
				})
			}, next)
			res := r.open(t.Context(), "POST", request.ResponsesPath, `{"model":"m","stream":true,"input":"a"}`)
			defer res.Body.Close()
			close(opened)
			if text, err := io.ReadAll(res.Body); !strings.HasPrefix(string(text), want) || err != nil {
				t.Errorf("got %q, %v", text, err)
			}
			r.await("/metrics", "kvcluster_proxy_requests_in_flight 0\n")
			r.await("/metrics", "kvcluster_proxy_body_bytes 0\n")
		})
	}
}

func TestBackgroundResponseIsAnnouncedBeforeItsOutput(t *testing.T) {
	t.Parallel()
	r, engines, _ := newFleetRig(t)
	for _, e := range engines {
		e.Handle(request.ResponsesPath, events(createdEvent, ""))
	}
	res := r.open(t.Context(), "POST", request.ResponsesPath, `{"model":"m","stream":true,"background":true,"input":"a"}`)
	defer res.Body.Close()
	if line, err := bufio.NewReader(res.Body).ReadString('\n'); line != "event: response.created\n" {
		t.Errorf("got %q, %v", line, err)
	}
}

// OpenAI's clients send a request up to three times.
func TestPoisonousRequestKillsThreeEnginesHoweverOftenItsClientSendsIt(t *testing.T) {
	t.Parallel()
	r, engines, _ := newFleetRig(t)
	for _, e := range engines {
		e.Handle(chatPath, dying(e, nothing))
	}
	for _, want := range []int{http.StatusBadGateway, http.StatusBadRequest, http.StatusBadRequest} {
		if res, text := r.request("POST "+chatPath, hello); res.StatusCode != want || requestsTo(engines, chatPath) != 3 {
			t.Fatalf("%d engines have died; status %d, want %d: %s", requestsTo(engines, chatPath), res.StatusCode, want, text)
		}
	}
	r.post(completionsPath, newPrompt(0), fmt.Sprintf("200 e%d/0 cache", survivor(engines)))
}

func TestPoisonousRequestGetsNoThirdEngineOfASmallFleet(t *testing.T) {
	t.Parallel()
	r, engines, workers := newFleetRig(t)
	r.index.List(workers[:3]...)
	r.start()
	r.await("/v1/models", "max_model_len")
	for _, e := range engines {
		e.Handle(chatPath, dying(e, nothing))
	}
	if res, text := r.request("POST "+chatPath, hello); res.StatusCode != http.StatusBadGateway || requestsTo(engines, chatPath) != 2 {
		t.Errorf("%d engines have died: %d %s", requestsTo(engines, chatPath), res.StatusCode, text)
	}
}

// The second engine dies only after it has received the request, as when nodes fail seconds apart.
func TestRequestSurvivesTwoEnginesThatDieInTurn(t *testing.T) {
	t.Parallel()
	r, engines, _ := newFleetRig(t)
	var attempts atomic.Int32
	for _, e := range engines {
		e.Handle(chatPath, func(w http.ResponseWriter, req *http.Request) {
			if attempts.Add(1) <= 2 {
				dying(e, nothing)(w, req)
			}
			events(tokenEvent)(w, req)
		})
	}
	if res, text := r.request("POST "+chatPath, hello); text != tokenEvent {
		t.Errorf("after %d attempts: %d %s", attempts.Load(), res.StatusCode, text)
	}
}

// Engines that are killed seconds apart take some innocent requests with them three times in a row.
func TestRetryIsServedAfterThreeDeathsWhileHalfOfTheEnginesLive(t *testing.T) {
	for deaths, statuses := range map[int][]int{
		3: {http.StatusBadGateway, http.StatusOK},
		4: {http.StatusBadGateway, http.StatusBadGateway, http.StatusBadRequest},
	} {
		t.Run(fmt.Sprint(deaths, " deaths"), func(t *testing.T) {
			t.Parallel()
			r, engines := newLargeRig(t, 8)
			var attempts atomic.Int32
			for _, e := range engines {
				e.Handle(chatPath, func(w http.ResponseWriter, req *http.Request) {
					if int(attempts.Add(1)) <= deaths {
						dying(e, nothing)(w, req)
					}
					events(tokenEvent)(w, req)
				})
			}
			for _, want := range statuses {
				if res, text := r.request("POST "+chatPath, hello); res.StatusCode != want {
					t.Fatalf("after %d attempts: status %d, want %d: %s", attempts.Load(), res.StatusCode, want, text)
				}
			}
		})
	}
}

func newLargeRig(t *testing.T, size int) (*rig, []*routingtest.Fake) {
	r := &rig{T: t, index: routingtest.NewFake(t)}
	var engines []*routingtest.Fake
	var workers []api.Worker
	for i := range size {
		engines = append(engines, routingtest.NewEngine(t))
		workers = append(workers, worker(fmt.Sprint("e", i), "default", engines[i].URL))
	}
	r.index.Reply("/query", `{"instances":{}}`)
	r.index.List(workers...)
	r.start()
	r.await("/v1/models", "max_model_len")
	return r, engines
}

func survivor(engines []*routingtest.Fake) int {
	for i, e := range engines {
		if e.Count(chatPath) == 0 {
			return i
		}
	}
	return -1
}

// The engines die one after the other, and each has the least load from then on.
func TestAllRequestsSurviveTheDeathOfHalfOfTheEngines(t *testing.T) {
	t.Parallel()
	const size, requests = 10, 100
	r, engines := newLargeRig(t, size)
	killed := make(chan struct{})
	for _, e := range engines {
		e.Handle(completionsPath, func(w http.ResponseWriter, req *http.Request) {
			<-killed
			events(tokenEvent)(w, req)
		})
	}
	var clients sync.WaitGroup
	for i := range requests {
		clients.Go(func() {
			body := fmt.Sprintf(`{"model":"m","stream":%t,"prompt":[%d,2,3]}`, i%2 == 0, i)
			if _, text, err := routingtest.Send(t.Context(), r.url, "POST "+completionsPath, body); text != tokenEvent {
				t.Errorf("request %d: %q, %v", i, text, err)
			}
		})
	}
	routingtest.Await(t, "true", func() string { return fmt.Sprint(requestsTo(engines, completionsPath) >= requests/2) })
	for _, e := range engines[:size/2] {
		kill(e)
		time.Sleep(20 * time.Millisecond)
	}
	close(killed)
	clients.Wait()
	r.await("/metrics", "kvcluster_proxy_requests_in_flight 0\n")
}

func TestBrokenStreamEndsWithAnErrorEventOfItsAPI(t *testing.T) {
	const (
		message     = `"message":"the engine failed before it completed the response; send the request again"`
		openAI      = `data: {"error":{"code":"engine_failed",` + message + `,"type":"server_error"}}` + "\n\n"
		deltaEvent  = "event: response.output_text.delta\n" + `data: {"type":"response.output_text.delta","sequence_number":4,"delta":"a"}` + "\n\n"
		blockEvent  = "event: content_block_delta\r\n" + `data: {"type":"content_block_delta","delta":{"text":"a"}}` + "\r\n\r\n"
		nativeEvent = `data: {"text":"a","meta_info":{"finish_reason":null}}` + "\n\n"
	)
	for path, c := range map[string]struct{ output, want string }{
		chatPath:             {roleEvent + tokenEvent, openAI},
		completionsPath:      {tokenEvent, openAI},
		request.GeneratePath: {nativeEvent, openAI},
		request.MessagesPath: {startEvent + blockEvent, "event: error\n" + `data: {"error":{"code":"engine_failed",` + message + `,"type":"api_error"},"type":"error"}` + "\n\n"},
		request.ResponsesPath: {createdEvent + deltaEvent, "event: error\n" + `data: {"code":"engine_failed","error":{"code":"engine_failed",` + message +
			`,"type":"server_error"},` + message + `,"param":null,"sequence_number":5,"type":"error"}` + "\n\n"},
	} {
		for _, cutEvent := range []string{"", "event: delta\n", `data: {"choices":[{"te`} {
			r, engines, _ := newFleetRig(t)
			for _, e := range engines {
				e.Handle(path, dying(e, events(c.output+cutEvent)))
			}
			_, text, err := routingtest.Send(t.Context(), r.url, "POST "+path, streamed)
			if text != c.output+c.want || err != nil || requestsTo(engines, path) != 1 {
				t.Errorf("%s, cut after %q, with %d attempts: %q, %v", path, cutEvent, requestsTo(engines, path), text, err)
			}
			r.await("/metrics", `kvcluster_proxy_responses_total{result="failed"} 1`)
		}
	}
}

func TestSilentStreamEndsWithAnErrorEvent(t *testing.T) {
	r := newRig(t, func(c *Config) { c.ResponseTimeout = time.Second })
	r.b.Handle(chatPath, events(tokenEvent, ""))
	if _, text := r.request("POST "+chatPath, hello); !strings.HasPrefix(text, tokenEvent+`data: {"error":{"code":"engine_timeout"`) {
		t.Errorf("got %q", text)
	}
}

// An error event would become a part of the unfinished one.
func TestStreamThatBreaksWithinAHugeEventIsCut(t *testing.T) {
	huge := `data: {"text":"` + strings.Repeat("x", 3*maxHeld)
	for rest, cut := range map[string]bool{"": true, "\"}\n\n": false} {
		r := newRig(t)
		r.b.Handle(chatPath, dying(r.b, events(tokenEvent, huge, rest+" ")))
		_, text, err := routingtest.Send(t.Context(), r.url, "POST "+chatPath, hello)
		if (err != nil) != cut || strings.Contains(text, "engine_failed") == cut {
			t.Errorf("after %q: %d bytes, %v", rest, len(text), err)
		}
	}
}

// However a stream arrives, the client gets all its events and comments, and no part of an event.
func FuzzWholeEvents(f *testing.F) {
	f.Add(": a\n"+createdEvent+":\r\n\r\ndata: 1\n: b\ndata: 2\n", 30)
	f.Fuzz(func(t *testing.T, text string, cut int) {
		cut = min(max(cut, 0), len(text))
		first := wholeEvents([]byte(text[:cut]))
		whole := wholeEvents([]byte(text))
		if first+wholeEvents([]byte(text[first:])) != whole || leadingComments([]byte(text)) > whole {
			t.Fatalf("%d of %d bytes are whole, and %d in the first %d", whole, len(text), first, cut)
		}
		if rest := text[whole:]; strings.Contains(rest, "\n\n") || whole > 0 && text[whole-1] != '\n' {
			t.Fatalf("%q is held back", rest)
		}
	})
}

const addedPath = "/plugin/run"

func withAddedRoute(c *Config) { c.Routes = []string{"POST " + addedPath} }

// Nothing says that such a request may be executed twice.
func TestRequestToAnAddedRouteIsNotResent(t *testing.T) {
	t.Parallel()
	r, engines, _ := newFleetRig(t, withAddedRoute)
	firstOnly(engines, addedPath, func(e *routingtest.Fake) http.HandlerFunc { return dying(e, nothing) }, nothing)
	if res, text := r.request("POST "+addedPath, hello); res.StatusCode != http.StatusBadGateway || requestsTo(engines, addedPath) != 1 {
		t.Errorf("after %d attempts: %d %s", requestsTo(engines, addedPath), res.StatusCode, text)
	}
}

// Many plugins stream bare text with the content type of events.
func TestStreamOfAnAddedRoutePassesAsItArrives(t *testing.T) {
	t.Parallel()
	r, engines, _ := newFleetRig(t, withAddedRoute)
	const text = "Once upon"
	seen := make(chan struct{})
	for _, e := range engines {
		e.Handle(addedPath, dying(e, func(w http.ResponseWriter, req *http.Request) {
			events(text)(w, req)
			select {
			case <-seen:
			case <-time.After(20 * time.Second):
			}
		}))
	}
	res := r.open(t.Context(), "POST", addedPath, hello)
	defer res.Body.Close()
	got := make([]byte, len(text))
	_, _ = io.ReadFull(res.Body, got)
	close(seen)
	if rest, err := io.ReadAll(res.Body); string(got) != text || len(rest) > 0 || err == nil {
		t.Errorf("got %q, then %q, %v", got, rest, err)
	}
}
