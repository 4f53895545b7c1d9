package driver

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/workload"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

// withMockNode plays a scenario whose only node is a handler.
func withMockNode(t *testing.T, handle http.HandlerFunc, play func(*Cluster)) {
	server := httptest.NewServer(handle)
	defer server.Close()
	err := bench.Run(t.Context(), func(s *bench.Scenario) {
		index := bench.Must(client.New(server.URL, time.Minute))
		play(&Cluster{Scenario: s, nodes: []*Node{{HTTP: index, control: index}}})
	})
	if err != nil {
		t.Error(err)
	}
}

// A backlog mark lasts for a time, however often the node is asked.
func TestRetriesOutlastABacklogMark(t *testing.T) {
	first := sync.OnceValue(time.Now)
	withMockNode(t, func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, `{"instances":{},"partial":%v,"missing":["n2 is behind"]}`, time.Since(first()) < 200*time.Millisecond)
	}, func(c *Cluster) {
		if round := c.QueryAll([]workload.Query{{Body: []byte("{}")}}, 0); len(round.Retried) == 0 || !strings.Contains(round.Retried[0], "behind") {
			t.Errorf("got %+v", round)
		}
	})
}

// A handover resets a stream's counters, and the stream has no status for a moment.
func TestAwaitReadAcrossAHandover(t *testing.T) {
	responses := make(chan string, 3)
	responses <- `[{"instance_id":1,"listeners":{"0":{"sequence":4,"batches":5}}},{"instance_id":2,"listeners":{"0":{"sequence":0,"batches":1}}}]`
	responses <- `[{"instance_id":1,"listeners":{"0":{}}},{"instance_id":2,"listeners":{"0":{"sequence":0,"batches":1}}}]`
	responses <- `[{"instance_id":1,"listeners":{"0":{"sequence":5,"batches":0}}},{"instance_id":2,"listeners":{"0":{}}}]`
	close(responses)
	withMockNode(t, func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, <-responses) }, func(c *Cluster) {
		unread := map[api.ID]uint64{"1": 5, "2": 0}
		for i := range 3 {
			if err := c.CheckRead(unread, func(api.ID) bool { return true }); (err == nil) != (i == 2) {
				t.Errorf("response %d: %v", i+1, err)
			}
		}
	})
}

func TestAnUnknownWorkerFailsTheCheckOfStreams(t *testing.T) {
	withMockNode(t, func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, `[{"instance_id":7}]`) }, func(c *Cluster) {
		err := bench.Try(func() { _ = c.CheckRead(nil, func(id api.ID) bool { return id == "1" }) })
		if !errors.Is(err, bench.ErrWrongAnswers) {
			t.Errorf("got %v", err)
		}
	})
}
