package routing_test

import (
	"net/http"
	"testing"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/routingtest"
)

// An SGLang clears its cache in /release_memory_occupation, and then passes /ready but holds every generation.
func TestSGLangGetsNoRequestBetweenAClearAndItsNextToken(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.engines = s.engines[:2]
		released := s.engines[0]
		s.serveAs(sglangModels)
		s.start(1)
		resumed := make(chan struct{})
		released.Handle(request.CompletionsPath, func(w http.ResponseWriter, r *http.Request) {
			select {
			case <-resumed:
			case <-r.Context().Done():
			}
		})
		cleared := routingtest.Worker("e0", "default", released.URL)
		cleared.Listeners["0"] = api.Listener{Status: "active", Registration: cleared.Listeners["0"].Registration, Clears: 1}
		other := s.engines[1].URL
		s.index.List(cleared, routingtest.Worker("e1", "default", other, other))
		s.await("ranks 3\n")
		chat := func() string {
			res, _ := s.post(request.ChatPath, `{"model":"m","messages":[]}`)
			return res.Header.Get(workerHeader)
		}
		for range 5 {
			if worker := chat(); worker != "e1" {
				s.Fatalf("a chat went to %q", worker)
			}
		}
		close(resumed)
		routingtest.Await(s.T, "e0", chat)
		if n := released.Count(request.CompletionsPath); n != 1 {
			s.Errorf("%d tests for one clear", n)
		}
	})
}
