package server

import (
	"encoding/json"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/http/httptest"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// surveyedCluster has an active stream for each worker, and counts how often they are collected.
type surveyedCluster struct {
	*quietCluster
	surveys atomic.Int64
}

func (c *surveyedCluster) Streams() (all []StreamStatus) {
	c.surveys.Add(1)
	for _, w := range c.view.Workers() {
		all = append(all, StreamStatus{Instance: w.Name, State: StreamActive})
	}
	return all
}

func (c *surveyedCluster) add(t *testing.T, instance string) {
	r := catalog.Registration{Worker: instance, Group: c.view.Groups()[0].Key, BlockSize: 16, Endpoint: "tcp://new:1"}
	if err := c.catalog.Register(c.view.Index+1, r); err != nil {
		t.Fatal(err)
	}
	c.view = c.catalog.View()
}

func newSurveyedRouter(t *testing.T, workers int) (*surveyedCluster, func(path, known string) string) {
	c := &surveyedCluster{quietCluster: newQuietCluster(t, workers)}
	handler := New(Config{NoStreamMetrics: true}, c, slog.New(slog.DiscardHandler)).Handler()
	return c, func(path, known string) string {
		request := httptest.NewRequest("GET", path, nil)
		request.Header.Set(api.KnownWorkersHeader, known)
		response := httptest.NewRecorder()
		handler.ServeHTTP(response, request)
		if response.Code != 200 {
			t.Errorf("%s: %d %s", path, response.Code, response.Body)
		}
		return response.Body.String()
	}
}

func TestPollsOfALargeFleetShareASurvey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, get := newSurveyedRouter(t, 2000)
		var polls sync.WaitGroup
		for _, path := range slices.Repeat([]string{"/status", "/workers", "/workers?model_name=other", "/metrics"}, 3) {
			polls.Go(func() { get(path, "") })
		}
		polls.Wait()
		const rest = 2 * surveyRestPerThousand
		began := time.Now()
		want := func(what string, surveys int64, after time.Duration) {
			t.Helper()
			if n := c.surveys.Load(); n != surveys || time.Since(began) != after {
				t.Fatalf("%s: %d surveys after %v, want %d after %v", what, n, time.Since(began), surveys, after)
			}
		}
		want("simultaneous polls", 2, 0)
		time.Sleep(rest / 2)
		get("/status", "")
		want("a summary uses the latest survey", 2, rest/2)
		get("/workers", "")
		want("a list waits for the next one", 3, rest)
		get("/status", "")
		want("an expired one is replaced", 4, rest)
		c.add(t, "latest")
		if !strings.Contains(get("/status", ""), `"active":2001`) {
			t.Error("the status lacks the latest worker")
		}
		want("so is one that lacks a worker", 5, 2*rest)
	})
}

func TestRolloutCostsARouterOnlyTheChangedWorkers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const workers = 5000
		c, get := newSurveyedRouter(t, workers)
		changes := api.WorkerChanges{Digests: "none"}
		poll := func() int {
			if err := json.Unmarshal([]byte(get("/workers?view=routing", changes.Digests)), &changes); err != nil {
				t.Fatal(err)
			}
			return len(changes.Workers)
		}
		if n := poll(); n != workers {
			t.Fatalf("the first list has %d workers", n)
		}
		for i := range 5 {
			c.add(t, fmt.Sprint("new", i))
			if n := poll(); n == 0 || n > workers/100 {
				t.Errorf("%d workers for one change", n)
			}
		}
		if n := c.surveys.Load(); n != 1 {
			t.Errorf("the streams were collected %d times", n)
		}
	})
}

func TestMergedWorkerListEqualsTheWholeOne(t *testing.T) {
	f := setup(t, Config{})
	c := f.client()
	random := rand.New(rand.NewPCG(1, 1))
	var list *client.WorkerList
	for step := range 400 {
		id := random.IntN(300)
		switch random.IntN(3) {
		case 0:
			f.post("/unregister", fmt.Sprintf(`{"instance_id":%d,"model_name":"m"}`, id))
		default:
			f.post("/register", fmt.Sprintf(`{"instance_id":%d,"dp_rank":%d,"model_name":"m","block_size":4,"endpoint":"tcp://h:%d","serving_url":"http://h:%d"}`,
				id, random.IntN(2), id+1, step+1))
		}
		f.router.streamHealth.minAge = time.Time{}
		next, err := c.RoutingWorkers(t.Context(), "", list)
		if err != nil {
			t.Fatal(err)
		}
		if next == list {
			continue
		}
		list = next
		var whole []api.Worker
		if err := json.Unmarshal([]byte(f.get("/workers?view=routing").body), &whole); err != nil {
			t.Fatal(err)
		}
		if !reflect.DeepEqual(list.Workers, whole) {
			t.Fatalf("step %d: %+v, want %+v", step, list.Workers, whole)
		}
		slices.Reverse(list.Workers) // a caller may sort its list
	}
	if len(list.Workers) < 100 {
		t.Errorf("only %d workers were registered", len(list.Workers))
	}
}
