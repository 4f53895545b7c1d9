package upstream

import (
	"errors"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/router/routing/engineapi"
)

// sleeper is a vLLM whose /is_sleeping waits for its scheduler, unlike its other routes.
type sleeper struct {
	state  string // "" = the scheduler is busy
	mu     sync.Mutex
	tested []string // the ranks that got a request
}

func (s *sleeper) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.Method == http.MethodPost {
		s.mu.Lock()
		s.tested = append(s.tested, r.Header.Get(RankHeader))
		s.mu.Unlock()
	}
	if r.URL.Path == "/is_sleeping" && s.state == "" {
		<-r.Context().Done()
		return nil, r.Context().Err()
	}
	return &http.Response{StatusCode: http.StatusOK, Body: io.NopCloser(strings.NewReader(s.state))}, nil
}

func runSleeper(t *testing.T, test func(t *testing.T, s *sleeper, e *Engine)) {
	synctest.Test(t, func(t *testing.T) {
		s := new(sleeper)
		e := New(t.Context(), &url.URL{Scheme: "http", Host: "engine"}, &Config{Transport: s, ProbeTimeout: 2 * time.Second})
		defer e.Stop()
		e.SetModels([]engineapi.Model{{ID: "m", Owner: "vllm"}})
		test(t, s, e)
	})
}

// A request waits for the probe of a quiet engine, and goes elsewhere after a quarter of its timeout.
func TestLongStepMakesNoProbeLate(t *testing.T) {
	runSleeper(t, func(t *testing.T, _ *sleeper, e *Engine) {
		began := time.Now()
		if err := e.Probe(false); err != nil || time.Since(began) >= e.cfg.ProbeTimeout/4 {
			t.Errorf("the probe took %v, with the error %v", time.Since(began), err)
		}
	})
}

func TestEngineSleepsUntilItSaysOtherwise(t *testing.T) {
	runSleeper(t, func(t *testing.T, s *sleeper, e *Engine) {
		for _, step := range []struct {
			state string
			want  error
		}{
			{`{"is_sleeping":true}`, errSleeping},
			{"", errSleeping}, // it is loading its weights
			{`{"is_sleeping":false}`, nil},
			{"", nil},
		} {
			s.state = step.state
			if err := e.Probe(false); !errors.Is(err, step.want) {
				t.Errorf("state %q: got %v, want %v", step.state, err, step.want)
			}
		}
	})
}

func TestEveryRankRunsAStepAfterWaking(t *testing.T) {
	runSleeper(t, func(t *testing.T, s *sleeper, e *Engine) {
		e.Ranks.Store(3)
		for _, s.state = range []string{`{"is_sleeping":true}`, `{"is_sleeping":false}`, `{"is_sleeping":false}`} {
			_ = e.Probe(false) // the test above checks the result
		}
		if slices.Sort(s.tested); !slices.Equal(s.tested, []string{"0", "1", "2"}) {
			t.Errorf("requests to the ranks %q", s.tested)
		}
	})
}
