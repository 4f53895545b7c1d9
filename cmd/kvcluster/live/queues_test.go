package live

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/router/api"
)

func TestStatusShowsTheQueuesOnceARequestHasWaited(t *testing.T) {
	s := &Snapshot{Routing: &api.Routing{RoutingSummary: api.RoutingSummary{Routers: []api.Router{{Kind: "proxy"}}}}}
	for i := range 6 {
		name := api.QueueName{Model: "m", Priority: "normal", Tenant: fmt.Sprint("t", i)}
		s.Routing.Queues = append(s.Routing.Queues, api.Queue{Group: "default", QueueName: name, Waits: api.Waits{Requests: 5}})
	}
	draw := func() string {
		var b strings.Builder
		if err := errors.Join(Summary(&b, "node", nil, s), RoutingTables(&b, s.Routing), Line(&b, nil, s)); err != nil {
			t.Fatal(err)
		}
		return b.String()
	}
	if text := draw(); strings.Contains(text, "QUEUE") {
		t.Errorf("a table although no request has waited:\n%s", text)
	}
	s.Routing.Waiting = 37
	s.Routing.Queues[0] = api.Queue{
		Group:     "eu",
		QueueName: api.QueueName{Model: "m", Priority: "low", Tenant: "batch\x1b"},
		Waits:     api.Waits{Waiting: 37, OldestMs: 21_000, InFlight: 16, LongestMs: 19_000},
		MeanMs:    16_000,
	}
	wantInOrder(t, draw(), "QUEUE OF MODEL PRIORITY TENANT WAITING LOAD WAIT LONGEST m (eu) low", "batch", " 37 16 16s 21s m normal t1",
		"and 2 more: kvcluster workers", "QUEUE OF MODEL", "m normal t5", "waiting=37")
}
