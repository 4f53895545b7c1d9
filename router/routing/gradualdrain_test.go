package routing_test

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/routingtest"
)

const drainedConversations = 40

// restartDraining starts a new router while e2 is drained, and a share of its period has passed. The period is so long
// that the test's own time moves no conversation.
func (s *scenario) restartDraining(began time.Time, share float64) {
	const length = 1000 * 24 * time.Hour
	var workers []api.Worker
	for i, e := range s.engines {
		workers = append(workers, routingtest.Worker(fmt.Sprint("e", i), "default", e.URL))
	}
	start := began.Add(-time.Duration(share * float64(length)))
	workers[2].Draining = true
	workers[2].DrainPeriod = api.DrainPeriod{Start: start.UnixMilli(), End: start.Add(length).UnixMilli()}
	s.index.List(workers...)
	s.frontEnd = s.launch(s.T, routingtest.Config(s.index))
	s.await("ranks 3\n")
	s.await("engines_without_models 0\n")
}

// servedByDrained sends one turn of each conversation, and returns the conversations that e2 has served.
func (s *scenario) servedByDrained(path string, turn int) (served []int) {
	s.Helper()
	for session := range drainedConversations {
		res, text := s.post(path, conversationTurn(session, turn))
		if res.StatusCode != http.StatusOK {
			s.Fatal(text)
		}
		if res.Header.Get(workerHeader) == "e2" {
			served = append(served, session)
		}
	}
	return served
}

func TestGradualDrainMovesTheSameConversationsAtEveryRouter(t *testing.T) {
	testtier.System.Require(t)
	began := time.Now()
	stayed := map[float64][]int{} // by share, at the first front end
	runScenario(t, func(s *scenario) {
		for _, e := range s.engines {
			e.Reply("/tokenize", `{"tokens":[1`+strings.Repeat(",1", 2048)+`]}`)
		}
		s.credit("e2", 2048)
		var earlier []int
		for _, step := range []struct {
			share       float64
			least, most int
		}{{0, 40, 40}, {0.25, 24, 36}, {0.75, 4, 16}, {1, 0, 0}} {
			s.restartDraining(began, step.share)
			now := s.servedByDrained(request.ChatPath, 1)
			if len(now) < step.least || len(now) > step.most {
				s.Errorf("after %g of the period, %d conversations stay, want %d to %d", step.share, len(now), step.least, step.most)
			}
			if earlier != nil && slices.ContainsFunc(now, func(session int) bool { return !slices.Contains(earlier, session) }) {
				s.Errorf("after %g of the period, a conversation has returned: %v after %v", step.share, now, earlier)
			}
			if other, ok := stayed[step.share]; ok && !slices.Equal(now, other) {
				s.Errorf("after %g of the period, %v stay here, and %v at the other front end", step.share, now, other)
			}
			stayed[step.share] = now
			earlier = now
		}
	})
}

func TestGradualDrainTakesNoNewConversation(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.restartDraining(time.Now(), 0)
		if served := s.servedByDrained(request.ChatPath, 2); served != nil {
			s.Errorf("the drained engine serves %v, of which it holds nothing", served)
		}
		s.credit("e2", 4)
		if served := s.servedByDrained(request.ChatPath, 0); served != nil {
			s.Errorf("the drained engine begins %v, whose system prompt it holds", served)
		}
		s.credit("e2", 1024)
		for first := range 10 {
			if s.complete(tokenPrompt(first, 4000)).Header.Get(workerHeader) == "e2" {
				s.Error("the drained engine gets a prompt of which it holds a quarter")
			}
		}
		s.wantWorker(s.complete(tokenPrompt(99, 1200)), "e2/0")
	})
}

func TestGradualDrainKeepsAConversationThatIsOnlyOnDisk(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.restartDraining(time.Now(), 0)
		s.index.Reply("/query", `{"instances":{"e2":{"gpu":0,"cpu":0,"disk":3984,"dp":{"0":0}}}}`)
		s.wantWorker(s.complete(tokenPrompt(0, 4000)), "e2/0")
	})
}

// Without scores, a conversation's hash says where it began.
func TestGradualDrainKeepsConversationsWithoutScores(t *testing.T) {
	testtier.System.Require(t)
	runScenario(t, func(s *scenario) {
		for _, e := range s.engines {
			e.Reply(request.MessagesPath, "{}")
		}
		s.start(1)
		homes := s.servedByDrained(request.MessagesPath, 0)
		s.restartDraining(time.Now(), 0)
		if stay := s.servedByDrained(request.MessagesPath, 1); len(homes) == 0 || !slices.Equal(stay, homes) {
			s.Errorf("%v stay, and %v began on the drained engine", stay, homes)
		}
		s.restartDraining(time.Now(), 0)
		for turn := range 2 {
			if served := s.servedByDrained(request.MessagesPath, turn); served != nil {
				s.Errorf("the drained engine serves turn %d of %v, which began during the drain", turn, served)
			}
		}
	})
}
