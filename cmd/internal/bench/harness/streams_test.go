package harness

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/bench/workload"
)

// A handover resets a stream's counters, and the stream has no status for a moment.
func TestAwaitReadAcrossAHandover(t *testing.T) {
	responses := make(chan string, 3)
	responses <- `[{"instance_id":1,"listeners":{"0":{"sequence":4,"batches":5}}},{"instance_id":2,"listeners":{"0":{"sequence":0,"batches":1}}}]`
	responses <- `[{"instance_id":1,"listeners":{"0":{}}},{"instance_id":2,"listeners":{"0":{"sequence":0,"batches":1}}}]`
	responses <- `[{"instance_id":1,"listeners":{"0":{"sequence":5,"batches":0}}},{"instance_id":2,"listeners":{"0":{}}}]`
	close(responses)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		body, ok := <-responses
		if !ok {
			cancel()
		}
		fmt.Fprint(w, body)
	}))
	defer server.Close()
	node, err := NewNode(nil, server.URL, time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	engines := make([]workload.Engine, 2)
	engines[0].Instance, engines[1].Instance = 1, 2
	err = AwaitRead(ctx, []*Node{node}, engines, []workload.Batch{{Engine: 0, Seq: 4}, {Engine: 1, Seq: 0}, {Engine: 0, Seq: 5}})
	if err != nil || len(responses) > 0 {
		t.Errorf("returned %v with %d responses left", err, len(responses))
	}
}
