package routing_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/routingtest"
)

// The other two engines hold most of every prompt.
func TestEngineWithADeadStreamGetsItsShare(t *testing.T) {
	throughBothFrontEnds(t, func(t *testing.T, start startFunc) {
		for _, status := range []string{"pending", "failed"} {
			index := routingtest.NewFake(t)
			index.Reply("/query", `{"instances":{"e1":{"gpu":4,"cpu":4,"disk":4,"dp":{"0":4}},"e2":{"gpu":4,"cpu":4,"disk":4,"dp":{"0":4}}}}`)
			var workers []api.Worker
			for i := range 3 {
				workers = append(workers, routingtest.Worker(fmt.Sprint("e", i), "default", routingtest.NewEngine(t).URL))
			}
			workers[0].Listeners["0"] = api.Listener{Status: status, LastError: "connection refused", Registration: workers[0].Listeners["0"].Registration}
			index.List(workers...)
			router := start(t, routingtest.Config(index))
			const chats = 60
			share := 0
			for i := range chats {
				body := fmt.Sprintf(`{"model":"m","messages":[{"role":"user","content":"%s"}]}`, strings.Repeat(fmt.Sprint(i, " "), 4))
				res, text, err := routingtest.Send(t.Context(), router.url, "POST "+request.ChatPath, body)
				if err != nil || res.StatusCode != http.StatusOK {
					t.Fatalf("chat %d: %v, %s", i, err, text)
				}
				if res.Header.Get("X-Kvcluster-Worker") == "e0" {
					share++
				}
			}
			if share < chats/6 || share > chats/2 {
				t.Errorf("%s: the engine got %d of %d chats", status, share, chats)
			}
		}
	})
}

// The dead stream says nothing about the engine, so only the router's own probes keep requests from it.
func TestDeadEngineWithADeadStreamGetsNothing(t *testing.T) {
	throughBothFrontEnds(t, func(t *testing.T, start startFunc) {
		index := routingtest.NewFake(t)
		index.Reply("/query", `{"instances":{}}`)
		gone := routingtest.NewEngine(t)
		sick := routingtest.NewEngine(t)
		sick.Handle("/health", func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusServiceUnavailable) })
		workers := []api.Worker{routingtest.Worker("live", "default", routingtest.NewEngine(t).URL)}
		for id, engine := range map[string]*routingtest.Fake{"gone": gone, "sick": sick} {
			w := routingtest.Worker(id, "default", engine.URL)
			w.Listeners["0"] = api.Listener{Status: "failed", LastError: "connection refused", Registration: w.Listeners["0"].Registration}
			workers = append(workers, w)
		}
		gone.Close()
		index.List(workers...)
		router := start(t, routingtest.Config(index))
		for i := range 30 {
			body := fmt.Sprintf(`{"model":"m","messages":[{"role":"user","content":"%s"}]}`, strings.Repeat(fmt.Sprint(i, " "), 4))
			res, text, err := routingtest.Send(t.Context(), router.url, "POST "+request.ChatPath, body)
			if err != nil || res.StatusCode != http.StatusOK || res.Header.Get("X-Kvcluster-Worker") != "live" {
				t.Fatalf("chat %d: %v, %+v, %s", i, err, res, text)
			}
		}
	})
}
