package proxy

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/router/routing/routingtest"
)

const (
	streamed     = `{"model":"m","stream":true,"prompt":[1,2,3]}`
	refusalEvent = `data: {"error":{"message":"The request queue is full.","code":503}}` + "\n\n"
	tokenEvent   = `data: {"choices":[{"text":"a"}]}` + "\n\n"
)

// events streams parts, and then stalls if the last one is empty.
func events(parts ...string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "text/event-stream")
		for _, part := range parts {
			fmt.Fprint(w, part)
			if w.(http.Flusher).Flush(); part == "" {
				routingtest.Stall(w, r)
			}
		}
	}
}

func TestRefusalInTheFirstEventIsRetried(t *testing.T) {
	for _, refusal := range [][]string{{refusalEvent + "data: [DONE]\n\n"}, {": keep-alive\n\n", refusalEvent[:20], refusalEvent[20:], ""}} {
		r, engines, _ := newFleetRig(t)
		r.index.Reply("/query", `{"instances":{"e0":{"gpu":2,"cpu":2,"disk":2,"dp":{"0":2}}}}`)
		for _, e := range engines {
			e.Handle(completionsPath, events(": keep-alive\n\n", tokenEvent, tokenEvent))
		}
		engines[0].Handle(completionsPath, events(refusal...))
		for range 14 {
			if res, text := r.do("POST", completionsPath, streamed); text != ": keep-alive\n\n"+tokenEvent+tokenEvent || res.Header.Get("X-Kvcluster-Worker") == "e0" {
				t.Errorf("%v %q", res.Header, text)
			}
		}
		r.await("/metrics", "kvcluster_proxy_requests_in_flight 0\n")
		if engines[0].Count(completionsPath) == 0 || strings.Contains(r.log.String(), "out of service") {
			t.Errorf("%d refusals, and the log:\n%s", engines[0].Count(completionsPath), r.log.String())
		}
	}
}

func TestOtherStreamsArePassedOnWhole(t *testing.T) {
	for want, attempts := range map[string]int{
		refusalEvent: 3, tokenEvent + refusalEvent: 1, `data: {"error":{"code":400}}` + "\n\n": 1, strings.Repeat(": comment\n\n", maxHeld/5) + refusalEvent: 1,
	} {
		r, engines, _ := newFleetRig(t)
		for _, e := range engines {
			e.Handle(completionsPath, events(want))
		}
		_, text := r.do("POST", completionsPath, streamed)
		for _, e := range engines {
			attempts -= e.Count(completionsPath)
		}
		if text != want || attempts != 0 {
			t.Errorf("%.80q became %.80q, with %d attempts too few", want, text, attempts)
		}
	}
}

func TestHeadersDoNotWaitForALongPrefill(t *testing.T) {
	r, engines, _ := newFleetRig(t)
	prefilled := make(chan struct{})
	for _, e := range engines {
		e.Handle(completionsPath, func(w http.ResponseWriter, req *http.Request) {
			events(": keep-alive\n\n")(w, req)
			select {
			case <-prefilled:
				fmt.Fprint(w, tokenEvent)
			case <-req.Context().Done():
			}
		})
	}
	ctx, cancel := context.WithCancel(t.Context())
	go func() { _, _, _ = routingtest.Send(ctx, r.url, "POST "+completionsPath, streamed) }() // canceled while it is held
	r.await("/metrics", "kvcluster_proxy_requests_in_flight 1\n")
	cancel()
	r.await("/metrics", "kvcluster_proxy_requests_in_flight 0\n")

	res := r.open(t.Context(), "POST", completionsPath, streamed)
	defer res.Body.Close()
	from := bufio.NewReader(res.Body)
	comment, _ := from.ReadString('\n')
	close(prefilled)
	if rest, err := io.ReadAll(from); comment+string(rest) != ": keep-alive\n\n"+tokenEvent {
		t.Errorf("%q, then %q, %v", comment, rest, err)
	}
	r.await("/metrics", "kvcluster_proxy_requests_in_flight 0\n")
}

func TestSessionHeaderKeepsRequestsOnOneEngine(t *testing.T) {
	r, _, _ := newFleetRig(t)
	r.index.Close()
	workers := map[string]bool{}
	for i := range 8 {
		res, _ := r.request("POST "+completionsPath, newPrompt(i), "X-Session-Id", "s")
		workers[res.Header.Get("X-Kvcluster-Worker")] = true
	}
	if len(workers) != 1 {
		t.Error(workers)
	}
}

// After its headers, a client gets the engine's events unchanged, and a comment only if the engine sends a keep-alive.
func TestKeepAlivePassesAnEventThatIsHeldBack(t *testing.T) {
	progress := strings.ReplaceAll(createdEvent, "created", "in_progress")
	for next, want := range map[string]string{
		": keep-alive\n\n": ":\n\n",
		"event: ping\n" + `data: {"type":"ping"}` + "\n\n": ":\n\n",
		progress: "",
	} {
		t.Run("", func(t *testing.T) {
			t.Parallel()
			r, engines, _ := newFleetRig(t)
			opened, commented := make(chan struct{}), make(chan struct{})
			patience := 20 * time.Second
			if want == "" { // the pause only makes the proxy read the events separately
				patience = 200 * time.Millisecond
			}
			for _, e := range engines {
				e.Handle(chatPath, func(w http.ResponseWriter, req *http.Request) {
					events(createdEvent)(w, req)
					<-opened
					events(next)(w, req)
					select {
					case <-commented:
					case <-time.After(patience):
					}
					events(tokenEvent)(w, req)
				})
			}
			res := r.open(t.Context(), "POST", chatPath, streamed)
			defer res.Body.Close()
			close(opened)
			body := bufio.NewReader(res.Body)
			_, _ = body.Peek(1) // ReadAll reports an error
			close(commented)
			if text, err := io.ReadAll(body); string(text) != want+createdEvent+next+tokenEvent || err != nil {
				t.Errorf("got %q, %v", text, err)
			}
		})
	}
}
