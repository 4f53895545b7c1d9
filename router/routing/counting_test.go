package routing_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/routingtest"
)

// countedQueries records the queries that a node counts for its misses.
type countedQueries struct {
	mu          sync.Mutex
	models      []string
	sentBefore  int // of the last one
	lowerBounds int
}

func (s *chatSite) countQueries() *countedQueries {
	c := &countedQueries{}
	serve := func(w http.ResponseWriter, r *http.Request) {
		body := checked(io.ReadAll(r.Body))
		r.Body = io.NopCloser(bytes.NewReader(body))
		response := httptest.NewRecorder()
		s.query(response, r)
		var q client.Query
		_ = json.Unmarshal(body, &q) // its model would be missing
		heldInFull := strings.Contains(response.Body.String(), fmt.Sprintf(`"disk":%d,`, len(q.Hashes)*chatBlock))
		whole := r.Header.Get(api.WholePromptHeader) == "" || r.Header.Get(api.HeldBeforeHeader) != ""
		if r.Header.Get(api.UncountedHeader) == "" && (whole || heldInFull) {
			c.mu.Lock()
			c.models = append(c.models, q.Model)
			c.sentBefore, _ = strconv.Atoi(r.Header.Get(api.SentBeforeHeader)) // none is 0
			c.lowerBounds += len(r.Header[api.LowerBoundHeader])
			c.mu.Unlock()
		}
		_, _ = w.Write(response.Body.Bytes())
	}
	s.index.Handle("/query", serve)
	s.index.Handle("/query_by_hash", serve)
	return c
}

func (c *countedQueries) String() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return fmt.Sprintf("%d queries %v, the last after %d blocks.", len(c.models), c.models, c.sentBefore)
}

func engineOf(c *chat) int { return checked(strconv.Atoi(c.worker[1:])) }

func TestEachTurnCountsOnceAndNamesTheBlocksSentBefore(t *testing.T) {
	runChats(t, func(s *chatSite) {
		s.start(1)
		s.teach(request.ChatPath)
		counted := s.countQueries()
		want := func(queries, minBlocks, maxBlocks int) {
			s.Helper()
			counted.mu.Lock()
			defer counted.mu.Unlock()
			if len(counted.models) != queries || counted.sentBefore < minBlocks || counted.sentBefore > maxBlocks {
				s.Errorf("%d queries, the last after %d blocks; want %d, and %d to %d", len(counted.models), counted.sentBefore, queries, minBlocks, maxBlocks)
			}
		}
		c := &chat{id: 1, tokens: 2000}
		s.wantBases(c, "cache", "prefix", "prefix", "prefix")
		want(4, 0, 0)

		s.locked(func() { clear(s.caches[engineOf(c)]) })
		c.ask(s.frontEnd)
		const previous = (2000 + 3*65) / chatBlock
		want(5, previous-1, previous+1)

		// The prefix counts, because another engine holds it. The whole prompt must not count again.
		s.locked(func() {
			home, other := engineOf(c), (engineOf(c)+1)%len(s.caches)
			s.caches[home], s.caches[other] = map[uint64]bool{}, s.caches[home]
		})
		if c.ask(s.frontEnd); c.basis != "cache" {
			s.Errorf("basis %s", c.basis)
		}
		want(6, 0, 0)

		// A template that rewrites the history sends other tokens than before.
		s.renderWith(func(w http.ResponseWriter, r *http.Request) {
			q := tokensOf(r)
			q.Tokens[100] = 0
			fmt.Fprintf(w, `{"token_ids":%s}`, checked(json.Marshal(q.Tokens)))
		})
		s.locked(func() {
			for _, cache := range s.caches {
				clear(cache)
			}
		})
		c.ask(s.frontEnd)
		want(7, 0, 0)
	})
}

func TestScoresThatEndAtAnImageCountAsALowerBound(t *testing.T) {
	for _, c := range []struct {
		image, located bool
		want           int
	}{{image: true, want: 2}, {image: true, located: true}, {}} {
		runChats(t, func(s *chatSite) {
			s.imageHashes = c.located
			s.start(1)
			counted := s.countQueries()
			conversation := &chat{id: 1, tokens: 200, image: c.image}
			conversation.ask(s.frontEnd)
			conversation.ask(s.frontEnd)
			counted.mu.Lock()
			defer counted.mu.Unlock()
			if len(counted.models) != 2 || counted.lowerBounds != c.want {
				s.Errorf("%+v: %d lower bounds among %d queries", c, counted.lowerBounds, len(counted.models))
			}
		})
	}
}

func TestRequestForANameOfSeveralModelsCountsWhereItIsServed(t *testing.T) {
	runChats(t, func(s *chatSite) {
		s.models = []string{"blue", "blue", "green", "green"}
		counted := s.countQueries()
		startUpgrade(s.scenario, [2]int{8192, 8192})
		var served []string
		for id := range 8 {
			c := &chat{model: "prod", id: id, tokens: 999}
			for range 3 {
				c.ask(s.frontEnd)
				served = append(served, s.models[engineOf(c)])
				routingtest.Await(s.T, fmt.Sprint(len(served), " queries"), counted.String)
			}
		}
		if got := counted.String(); !strings.Contains(got, fmt.Sprint(served)) || !strings.Contains(got, "blue") || !strings.Contains(got, "green") {
			s.Errorf("counted %s\nserved %v", got, served)
		}
	})
}
