package routing

import (
	"cmp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/routing/fleet"
	"github.com/kvcluster/kvcluster/router/routing/queue"
)

// Metrics and reports show the requests by model, priority and tenant. Each such combination is called a queue there.
//
// Clients can make up tenants and priorities, so the number of queues needs a bound. All priorities above the default
// count as high, and all below it as low. A tenant that the operator has not listed gets its own queue only while the
// model has fewer than maxUnlistedQueues of those. Any further one counts as api.OtherTenants. The models come from the
// worker list, and never from a request.
const (
	maxUnlistedQueues = 32
	// forgetQueueAfter is the idle time after which a queue's series end, and another tenant can take its place.
	forgetQueueAfter = 10 * time.Minute
	// maxQueuesBytes bounds the JSON of a report's queues.
	maxQueuesBytes = 256 << 10
)

var (
	waitingDesc       = prometheus.NewDesc("queue_waiting", "Requests that this router holds until an engine has room.", []string{"model", "priority", "tenant"}, nil)
	oldestDesc        = prometheus.NewDesc("queue_oldest_seconds", "The wait so far of the oldest request that this router holds.", []string{"model", "priority", "tenant"}, nil)
	queueInFlightDesc = prometheus.NewDesc("queue_in_flight", "Generations that have left the queue, and that engines are serving.", []string{"model", "priority", "tenant"}, nil)
)

// waits counts the waits and the requests in flight of each queue. It is a prometheus.Collector.
type waits struct {
	backlogs   func() []queue.Backlog // the waiting requests; never called with mu held
	histograms *prometheus.HistogramVec

	mu       sync.Mutex // guards the maps and their queues
	queues   map[api.QueueName]*shownQueue
	unlisted map[string]int // the queues of unlisted tenants, by model
}

type shownQueue struct {
	name      api.QueueName
	unlisted  bool      // it counts in waits.unlisted
	counts    api.Waits // the requests in flight, and the waits that have ended since the last report
	histogram prometheus.Observer
	busyAt    time.Time // when read last found requests
}

func newWaits(backlogs func() []queue.Backlog) *waits {
	return &waits{
		backlogs: backlogs,
		histograms: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name:    "queue_wait_seconds",
			Help:    "Time that a generation waited for its first engine, or until it was canceled or refused.",
			Buckets: []float64{0, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30, 60, 300, 1800},
		}, []string{"model", "priority", "tenant"}),
		queues:   map[api.QueueName]*shownQueue{},
		unlisted: map[string]int{},
	}
}

// find returns the queue in which a tenant's requests count, and creates it if necessary. mu must be held.
func (w *waits) find(model string, priority queue.Priority, tenant string, listed bool) *shownQueue {
	name := api.QueueName{Model: model, Priority: min(max(priority, queue.Low), queue.High).String(), Tenant: clip(tenant)}
	if q := w.queues[name]; q != nil {
		return q
	}
	if !listed && w.unlisted[model] >= maxUnlistedQueues {
		return w.find(model, priority, api.OtherTenants, true)
	}
	if !listed {
		w.unlisted[model]++
	}
	name.Tenant = strings.Clone(name.Tenant)
	w.queues[name] = &shownQueue{
		name:      name,
		unlisted:  !listed,
		histogram: w.histograms.WithLabelValues(name.Model, name.Priority, name.Tenant),
		busyAt:    time.Now(),
	}
	return w.queues[name]
}

func (w *waits) forget(q *shownQueue) {
	delete(w.queues, q.name)
	w.histograms.DeleteLabelValues(q.name.Model, q.name.Priority, q.name.Tenant)
	if q.unlisted {
		w.unlisted[q.name.Model]--
	}
	if w.unlisted[q.name.Model] == 0 {
		delete(w.unlisted, q.name.Model)
	}
}

// forgetUnlisted ends the series of a model that has left the fleet. A queue with requests in flight stays until it has
// long been idle.
func (w *waits) forgetUnlisted(f *fleet.Fleet, model string) {
	if f.Models[model] {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, q := range w.queues {
		if q.name.Model == model && q.counts.InFlight == 0 {
			w.forget(q)
		}
	}
}

func (q *shownQueue) countWait(wait time.Duration) {
	ms := uint64(wait.Milliseconds())
	q.counts.Add(api.Waits{Requests: 1, WaitMs: ms, LongestMs: ms})
	q.histogram.Observe(wait.Seconds())
}

// sent counts a request's next attempt, on an engine of the model. Pass the result to ended. It is nil for a request
// without generation, which never waits.
func (w *waits) sent(r *Route, model string) *shownQueue {
	if !r.request.Generation {
		return nil
	}
	terms := &r.request.Terms
	w.mu.Lock()
	defer w.mu.Unlock()
	q := w.find(model, terms.Priority, terms.Tenant, terms.Listed)
	q.counts.InFlight++
	if r.tried == nil {
		q.countWait(r.request.Waited)
	}
	return q
}

func (w *waits) ended(q *shownQueue) {
	if q == nil {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	q.counts.InFlight--
}

// abandoned counts the wait of a request that was canceled or refused before its first attempt. A refusal without a
// wait does not count, because it would make a full queue look fast.
func (w *waits) abandoned(r *Route) {
	if r.tried != nil || r.request.Waited == 0 {
		return
	}
	terms := &r.request.Terms
	w.mu.Lock()
	defer w.mu.Unlock()
	w.find(r.request.Targets[0].Model, terms.Priority, terms.Tenant, terms.Listed).countWait(r.request.Waited)
}

// read returns all queues, and forgets those that have long been idle. With take, it resets the counts of ended waits.
func (w *waits) read(take bool) []api.QueueReport {
	backlogs := w.backlogs()
	w.mu.Lock()
	defer w.mu.Unlock()
	waiting := map[*shownQueue]api.Waits{}
	for _, b := range backlogs {
		q := w.find(b.Model, b.Priority, b.Tenant, b.Listed)
		sum := waiting[q]
		sum.Add(api.Waits{Waiting: uint64(b.Requests), OldestMs: uint64(b.Oldest.Milliseconds())})
		waiting[q] = sum
	}
	now := time.Now()
	rows := make([]api.QueueReport, 0, len(w.queues))
	for _, q := range w.queues {
		row := api.QueueReport{QueueName: q.name, Waits: q.counts}
		row.Add(waiting[q])
		if row.Waits != (api.Waits{}) {
			q.busyAt = now
		}
		if now.Sub(q.busyAt) >= forgetQueueAfter {
			w.forget(q)
			continue
		}
		if take {
			q.counts = api.Waits{InFlight: q.counts.InFlight}
		}
		rows = append(rows, row)
	}
	return rows
}

// take returns the queues with requests since the last call, as far as they fit into a report, the longest first. It
// also returns an upper bound for the size of their JSON.
func (w *waits) take() (queues []api.QueueReport, bytes int) {
	const rowBytes = 250 // without the names of the model and the tenant
	rows := w.read(true)
	slices.SortFunc(rows, func(a, b api.QueueReport) int {
		return cmp.Or(cmp.Compare(b.Waiting, a.Waiting), cmp.Compare(b.Requests, a.Requests))
	})
	for _, row := range rows {
		size := rowBytes + escapedSize(row.Model) + escapedSize(row.Tenant)
		fits := len(row.Model) <= api.MaxReportID && bytes+size <= maxQueuesBytes && len(queues) < api.MaxReportQueues
		if fits && row.Waits != (api.Waits{}) {
			queues = append(queues, row)
			bytes += size
		}
	}
	return queues, bytes
}

func (w *waits) Describe(out chan<- *prometheus.Desc) {
	out <- waitingDesc
	out <- oldestDesc
	out <- queueInFlightDesc
	w.histograms.Describe(out)
}

func (w *waits) Collect(out chan<- prometheus.Metric) {
	for _, q := range w.read(false) {
		labels := []string{q.Model, q.Priority, q.Tenant}
		out <- prometheus.MustNewConstMetric(waitingDesc, prometheus.GaugeValue, float64(q.Waiting), labels...)
		out <- prometheus.MustNewConstMetric(oldestDesc, prometheus.GaugeValue, float64(q.OldestMs)/1000, labels...)
		out <- prometheus.MustNewConstMetric(queueInFlightDesc, prometheus.GaugeValue, float64(q.InFlight), labels...)
	}
	w.histograms.Collect(out)
}
