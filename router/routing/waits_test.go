package routing

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/tidwall/gjson"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/routing/queue"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/scheduler"
)

// routeAfter returns a generation for model m that has waited.
func routeAfter(wait time.Duration, terms queue.Terms) *Route {
	return &Route{request: scheduler.Request{Generation: true, Terms: terms, Waited: wait, Targets: []*scheduler.Target{{Model: "m"}}}}
}

// seriesOf returns the number of series of each of the collector's metrics.
func seriesOf(t *testing.T, c prometheus.Collector) (counts []int) {
	registry := prometheus.NewPedanticRegistry()
	registry.MustRegister(c)
	families, err := registry.Gather()
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range families {
		counts = append(counts, len(f.Metric))
	}
	return counts
}

func TestQueuesCountEachWaitOnce(t *testing.T) {
	backlogs := []queue.Backlog{
		{Model: "m", Priority: queue.Low, Tenant: "a", Requests: 3, Oldest: 9 * time.Second},
		{Model: "m", Priority: -7, Tenant: "a", Requests: 2, Oldest: time.Second},
	}
	w := newWaits(func() []queue.Backlog { return backlogs })
	want := func(rows string) {
		t.Helper()
		seriesOf(t, w) // a scrape takes nothing from the report
		if got, _ := w.take(); fmt.Sprint(got) != rows {
			t.Errorf("got %v, want %s", got, rows)
		}
	}
	chat := queue.Terms{Tenant: "a"}
	retried := routeAfter(2*time.Second, chat)
	w.ended(w.sent(retried, "m"))
	retried.tried = append(retried.tried, nil)
	open := w.sent(retried, "m")
	w.abandoned(retried)
	w.abandoned(routeAfter(3*time.Second, chat))
	w.abandoned(routeAfter(0, chat))
	w.ended(w.sent(&Route{}, "m"))
	want("[{{m low a} {5 9000 0 0 0 0}} {{m normal a} {0 0 1 2 5000 3000}}]")
	backlogs = nil
	want("[{{m normal a} {0 0 1 0 0 0}}]")
	w.ended(open)
	want("[]")
}

func TestClientsCannotMultiplyTheQueues(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var backlogs []queue.Backlog
		w := newWaits(func() []queue.Backlog { return backlogs })
		stream := w.sent(routeAfter(0, queue.Terms{Tenant: "stream"}), "m")
		for i := range 1000 {
			terms := queue.Terms{Tenant: fmt.Sprint("\xff", i), Priority: queue.Priority(-i)}
			w.ended(w.sent(routeAfter(time.Second, terms), "m"))
			backlogs = append(backlogs, queue.Backlog{Model: "m", Priority: terms.Priority, Tenant: terms.Tenant, Requests: 1})
		}
		w.ended(w.sent(routeAfter(0, queue.Terms{Tenant: "listed", Listed: true}), "m"))
		w.ended(w.sent(routeAfter(0, queue.Terms{Tenant: "new"}), "small"))
		const queues = maxUnlistedQueues + 3 // the other tenants, the listed one, and the other model
		rows, _ := w.take()
		var total api.Waits
		for _, row := range rows {
			total.Add(row.Waits)
		}
		if got := seriesOf(t, w); !slices.Equal(got, []int{queues, queues, queues, queues}) || total.Waiting != 1000 || total.Requests != 1003 {
			t.Errorf("%v series with %+v, want %d with all requests", got, total, queues)
		}

		backlogs = nil
		time.Sleep(forgetQueueAfter)
		w.take()
		w.ended(stream)
		w.ended(w.sent(routeAfter(0, queue.Terms{Tenant: "new"}), "m"))
		if rows, _ := w.take(); len(rows) != 1 || rows[0].Tenant != "new" || !slices.Equal(seriesOf(t, w), []int{2, 2, 2, 2}) {
			t.Errorf("%v in %v series after an idle time, want a new tenant beside the stream's", rows, seriesOf(t, w))
		}
	})
}

func TestLongestQueuesFitIntoAReport(t *testing.T) {
	for _, suffix := range []string{"", strings.Repeat("<", 2*api.MaxReportText)} {
		var backlogs []queue.Backlog
		for i := range 2000 {
			backlogs = append(backlogs, queue.Backlog{Model: "m", Tenant: fmt.Sprint(i, suffix), Listed: true, Requests: i + 1, Oldest: time.Hour})
		}
		rows, bound := newWaits(func() []queue.Backlog { return backlogs }).take()
		body, _ := json.Marshal(rows)
		if len(body) > bound || bound > maxQueuesBytes || len(rows) > api.MaxReportQueues || rows[0].Waiting != 2000 || len(rows[0].Tenant) > api.MaxReportText {
			t.Errorf("%d rows in %d bytes with a bound of %d, beginning with %v", len(rows), len(body), bound, rows[0])
		}
	}
}

func TestAccessLogHasTheTenantAndWaitOfACanceledRequest(t *testing.T) {
	path := filepath.Join(t.TempDir(), "access.log")
	log, err := OpenAccessLog(path, "x-trace-id", false)
	if err != nil {
		t.Fatal(err)
	}
	route := routeAfter(1500*time.Millisecond, queue.Terms{Tenant: "batch", Priority: queue.Low})
	call := &Call{front: &Front{core: &Core{cfg: Config{AccessLog: log}}}, routed: route}
	call.End(request.ErrCanceled)
	log.Close()
	line, err := os.ReadFile(path)
	if fields := gjson.GetManyBytes(line, "tenant", "priority", "wait_ms"); err != nil || fields[0].Str != "batch" || fields[1].Str != "low" || fields[2].Num != 1500 {
		t.Errorf("got %s, %v", line, err)
	}
}

func TestRefusedBatchIsNoFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFullFleet(t, 2)
		f.flood(48, queue.Terms{Tenant: "batch"})
		for priority, failed := range map[queue.Priority]uint64{queue.Low: 0, queue.Normal: 1} {
			_, refusal := f.ask(t.Context(), queue.Terms{Tenant: "batch", Priority: priority, Deadline: 1}, 0)
			if refusal == nil {
				t.Fatalf("a request of %v priority that cannot wait was served", priority)
			}
			f.front.Refused(refusal)
			if got := f.core.takeClients().Failed; got != failed {
				t.Errorf("a refusal at %v priority counts as %d failures, want %d", priority, got, failed)
			}
		}
	})
}

func TestWaitingRequestsAreInMetricsAndReports(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFullFleet(t, 2)
		f.flood(48, queue.Terms{Tenant: "batch"})
		synctest.Wait()
		queues := f.core.nextReport(api.RouterReport{}).Queues
		if len(queues) != 1 || queues[0].Waiting < 30 || queues[0].Waiting+queues[0].InFlight != 48 || queues[0].LongestMs < 5000 {
			t.Fatalf("the report has %+v, want a long queue of 48 clients", queues)
		}
		metrics := f.get("/metrics")
		for name, want := range map[string]uint64{"waiting": queues[0].Waiting, "in_flight": queues[0].InFlight, "wait_seconds_count": queues[0].Requests} {
			if line := fmt.Sprintf(`kvcluster_proxy_queue_%s{model="m",priority="normal",tenant="batch"} %d`, name, want); !strings.Contains(metrics, line+"\n") {
				t.Errorf("no %s in:\n%s", line, metrics)
			}
		}
	})
}
