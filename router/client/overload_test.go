package client

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
)

const routerTimeout = 250 * time.Millisecond

// loadedCluster counts the queries that reach three nodes, and lets a test replace their responses.
type loadedCluster struct {
	*fakeCluster
	received atomic.Int32
	respond  func(*http.Request) (*http.Response, error) // nil, nil = as usual
}

func (l *loadedCluster) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.URL.Path == "/query" && l.respond != nil {
		l.received.Add(1)
		if res, err := l.respond(r); res != nil || err != nil {
			return res, err
		}
	}
	return l.fakeCluster.RoundTrip(r)
}

func withLoadedCluster(t *testing.T, test func(*testing.T, *loadedCluster)) {
	for name, spread := range map[string]bool{"spread": true, "given": false} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l := &loadedCluster{fakeCluster: &fakeCluster{nodes: map[string]fakeNode{"a": {}, "b": {}, "c": {}}}}
				l.client, _ = NewWithOptions("a,b,c", Options{Spread: spread, Transport: l, Timeout: routerTimeout, Logger: slog.New(slog.DiscardHandler)})
				defer time.Sleep(time.Minute)
				responders(t, l.client, 300)
				test(t, l)
			})
		})
	}
}

// flood sends a query every millisecond, without waiting for earlier ones.
func (l *loadedCluster) flood(t *testing.T, queries int) (failed, late int32) {
	var all sync.WaitGroup
	for range queries {
		all.Go(func() {
			began := time.Now()
			if _, err := l.client.Query(t.Context(), Query{Model: "m"}); err != nil {
				atomic.AddInt32(&failed, 1)
			}
			if time.Since(began) >= routerTimeout {
				atomic.AddInt32(&late, 1)
			}
		})
		time.Sleep(time.Millisecond)
	}
	all.Wait()
	return failed, late
}

func unavailable(overloaded bool) (*http.Response, error) {
	w := httptest.NewRecorder()
	w.Header().Set(api.ClusterHeader, "ours")
	if overloaded {
		w.Header().Set(api.OverloadedHeader, "true")
	}
	w.WriteHeader(http.StatusServiceUnavailable)
	return w.Result(), nil
}

func TestRefusedQueryIsNotRepeated(t *testing.T) {
	withLoadedCluster(t, func(t *testing.T, l *loadedCluster) {
		l.respond = func(r *http.Request) (*http.Response, error) {
			if got := r.Header.Get(api.TimeoutHeader); got != "250" {
				t.Errorf("the query states a timeout of %q", got)
			}
			return unavailable(true)
		}
		_, err := l.client.Query(t.Context(), Query{Model: "m"})
		if !errors.Is(err, ErrOverloaded) || !errors.Is(err, ErrRefused) || l.received.Load() != 1 {
			t.Errorf("%v after %d attempts", err, l.received.Load())
		}
	})
}

func TestRetriesThatKeepFailingStop(t *testing.T) {
	withLoadedCluster(t, func(t *testing.T, l *loadedCluster) {
		l.respond = func(*http.Request) (*http.Response, error) { return unavailable(false) }
		l.flood(t, 1000)
		if n := l.received.Load(); n > 1020 {
			t.Errorf("%d attempts for 1000 queries", n)
		}
		l.respond = nil
		l.set("a", fakeNode{down: true})
		l.set("b", fakeNode{down: true})
		if failed, _ := l.flood(t, 100); failed > 0 {
			t.Errorf("without a budget, %d queries have not left the dead nodes", failed)
		}
	})
}

func TestAllQueriesLeaveOneFailedNode(t *testing.T) {
	for _, fault := range []fakeNode{{down: true}, {frozen: true}, {blocked: "/query"}} {
		withLoadedCluster(t, func(t *testing.T, l *loadedCluster) {
			l.set("a", fault)
			if failed, _ := l.flood(t, 1000); failed > 0 {
				t.Errorf("%+v: %d queries failed", fault, failed)
			}
		})
	}
}

func TestFewQueriesWaitForNodesThatOnlyTimeOut(t *testing.T) {
	withLoadedCluster(t, func(t *testing.T, l *loadedCluster) {
		l.respond = func(r *http.Request) (*http.Response, error) {
			<-r.Context().Done()
			return nil, r.Context().Err()
		}
		if _, late := l.flood(t, 5000); late > 2000 || l.received.Load() > 2500 {
			t.Errorf("of 5000 queries, %d were late, and %d were sent", late, l.received.Load())
		}
		l.respond = nil
		if failed, _ := l.flood(t, 100); failed > 0 {
			t.Errorf("%d queries failed afterwards", failed)
		}
	})
}

func TestFullNodesGetLittleMoreThanTheyServe(t *testing.T) {
	withLoadedCluster(t, func(t *testing.T, l *loadedCluster) {
		// Each node serves 100 queries a second.
		queues := map[string]*atomic.Int32{"a": {}, "b": {}, "c": {}}
		l.respond = func(r *http.Request) (*http.Response, error) {
			queue := queues[r.URL.Hostname()]
			defer queue.Add(-1)
			if queue.Add(1) > 10 {
				return unavailable(true)
			}
			time.Sleep(100 * time.Millisecond)
			return nil, nil
		}
		failed, _ := l.flood(t, 3000)
		if served := 3000 - failed; served < 800 || l.received.Load() > served*6/5 {
			t.Errorf("%d queries were sent, and %d served", l.received.Load(), served)
		}
	})
}

// After one refusal, a client always wants more queries in flight than its window allows.
func TestOnlyALargeAndGrowingWindowIsProlonged(t *testing.T) {
	const step = 50 * time.Millisecond
	for name, c := range map[string]struct {
		inFlight  int
		roundTrip time.Duration
		result    error
		lasts     time.Duration
	}{
		"large":    {maxIdle, routerTimeout, nil, 3 * time.Second},
		"small":    {maxIdle / 2, routerTimeout, nil, time.Second},
		"slow":     {maxIdle, 600 * time.Millisecond, nil, time.Second},
		"hung":     {maxIdle, time.Hour, nil, time.Second},
		"canceled": {maxIdle, routerTimeout, context.Canceled, time.Second},
		"failing":  {maxIdle, routerTimeout, ErrNotFound, time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			var w window
			for range c.inFlight + 1 {
				w.enter()
			}
			w.leave(ErrOverloaded)
			var lasted time.Duration
			for lasted < 5*time.Second && w.full(time.Now()) {
				time.Sleep(step)
				lasted += step
				if lasted%c.roundTrip != 0 {
					continue
				}
				for range w.inFlight {
					w.leave(c.result)
				}
				for w.inFlight < int(w.limit) && w.enter() {
				}
			}
			if lasted != c.lasts {
				t.Errorf("%s: the limit lasted %v, want %v", name, lasted, c.lasts)
			}
		})
	}
}

func TestProlongedWindowEndsAfterTheExcess(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var w window
		for range maxIdle + 1 {
			w.enter()
		}
		w.leave(ErrOverloaded)
		time.Sleep(windowFor / 2)
		for range 3 * maxIdle {
			w.leave(nil)
			for w.enter() {
			}
		}
		time.Sleep(windowFor)
		if !w.enter() {
			t.Error("the limit has outlived the excess")
		}
	})
}

func TestSuccessesOpenALargeWindow(t *testing.T) {
	const wanted = 4 * maxIdle
	var w window
	for range maxIdle + 1 {
		w.enter()
	}
	w.leave(ErrOverloaded)
	for range 16 { // round trips
		for range w.inFlight {
			w.leave(nil)
		}
		for w.inFlight < wanted && w.enter() {
		}
	}
	if w.inFlight < wanted {
		t.Errorf("%d of %d queries are in flight", w.inFlight, wanted)
	}
}
