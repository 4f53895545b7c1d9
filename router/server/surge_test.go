package server

import (
	"context"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
)

const (
	surgeTimeout = 250 * time.Millisecond
	surgeLength  = 3 * time.Second
)

// slowCluster takes a millisecond of virtual time for each block of a read.
type slowCluster struct{ *quietCluster }

type slowSearcher struct{ *quietSearcher }

func (c slowCluster) NewSearcher() Searcher {
	return slowSearcher{c.quietCluster.NewSearcher().(*quietSearcher)}
}

func (s slowSearcher) ScoreSets(reads []indexer.Read, out []indexer.Sets) {
	time.Sleep(time.Duration(len(reads[0].Locals)) * time.Millisecond)
	s.quietSearcher.ScoreSets(reads, out)
}

// inSurge gives the test a function that reports whether a query got scores within its timeout.
func inSurge(t *testing.T, test func(t *testing.T, ask func(blocks int, timeout time.Duration, states bool) bool)) {
	synctest.Test(t, func(t *testing.T) {
		r := New(Config{MaxConcurrentQueries: 1}, slowCluster{newQuietCluster(t, 2)}, slog.New(slog.DiscardHandler))
		defer r.Close()
		test(t, func(blocks int, timeout time.Duration, states bool) bool {
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			defer cancel()
			body := `{"model_name":"m","block_hashes":[1` + strings.Repeat(",1", blocks-1) + `]}`
			request := httptest.NewRequestWithContext(ctx, http.MethodPost, "/query_by_hash", strings.NewReader(body))
			request.Header.Set("Content-Type", "application/json")
			if states {
				request.Header.Set("X-Kvcluster-Timeout-Ms", strconv.FormatInt(timeout.Milliseconds(), 10))
			}
			response := httptest.NewRecorder()
			r.Handler().ServeHTTP(response, request)
			return response.Code == http.StatusOK && ctx.Err() == nil
		})
	})
}

// offer sends queries at an interval for surgeLength, and returns how many succeed.
func offer(interval time.Duration, ask func() bool) int64 {
	var served atomic.Int64
	var queries sync.WaitGroup
	for range surgeLength / interval {
		queries.Go(func() {
			if ask() {
				served.Add(1)
			}
		})
		time.Sleep(interval)
	}
	queries.Wait()
	return served.Load()
}

func TestSurgeCostsOnlyTheExcess(t *testing.T) {
	const capacity = int64(surgeLength / time.Millisecond)
	for states, percent := range map[bool]int64{true: 95, false: 80} {
		inSurge(t, func(t *testing.T, ask func(int, time.Duration, bool) bool) {
			served := offer(time.Millisecond/2, func() bool { return ask(1, surgeTimeout, states) })
			if served < capacity*percent/100 {
				t.Errorf("timeout stated: %t; %d served in time, with a capacity of %d", states, served, capacity)
			}
		})
	}
}

func TestRouterGetsScoresBesidePatientClients(t *testing.T) {
	inSurge(t, func(t *testing.T, ask func(int, time.Duration, bool) bool) {
		var patient sync.WaitGroup
		defer patient.Wait()
		end := time.Now().Add(surgeLength)
		for range 64 {
			patient.Go(func() {
				for time.Now().Before(end) {
					if !ask(8, 30*time.Second, true) {
						t.Error("a patient client was refused")
						return
					}
				}
			})
		}
		const interval = 4 * time.Millisecond
		served := offer(interval, func() bool { return ask(1, surgeTimeout, true) })
		if sent := int64(surgeLength / interval); served < sent*99/100 {
			t.Errorf("%d of %d served in time", served, sent)
		}
	})
}
