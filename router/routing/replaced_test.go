package routing_test

import (
	"net/http"
	"testing"

	"github.com/kvcluster/kvcluster/router/routing"
	"github.com/kvcluster/kvcluster/router/routing/request"
)

// The index still credits the engine, and its health check never fails.
func TestEngineThatReturnsWithAnotherModelGetsNoRequestForTheOldOne(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.start(1)
		s.credit("e0", 4000)
		s.wantWorker(s.complete(tokenPrompt(0, 4000)), "e0/0")
		e := s.engines[0]
		e.Fail(request.CompletionsPath, http.StatusInternalServerError) // as while it stops
		s.complete(tokenPrompt(1, 4000))
		s.await("requests_in_flight 0\n")

		e.Reply(request.CompletionsPath, "{}")
		e.Reply(routing.ModelsPath, `{"data":[{"id":"other"}]}`)
		before := e.Count(request.CompletionsPath)
		for i := range 10 {
			if res := s.complete(tokenPrompt(2+i, 4000)); res.StatusCode != http.StatusOK {
				s.Errorf("status %d", res.StatusCode)
			}
		}
		if n := e.Count(request.CompletionsPath) - before; n > 0 {
			s.Errorf("the other model has got %d requests", n)
		}
	})
}
