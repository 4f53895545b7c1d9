package reports

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

const (
	// maxQueueBytes bounds the queues with their names. Like maxModelBytes, it never makes a node refuse a report.
	// queueBytes is an upper bound for one queue, without text.
	maxQueueBytes = 4 << 20
	queueBytes    = 576

	// slowWaitMs is the mean wait from which a queue is slow. Warm conversations also wait for their engine in a
	// fleet with spare capacity, but only for about the time of a prefill.
	slowWaitMs = 5000
	// minSlowRequests keeps one unlucky request from making its model saturated.
	minSlowRequests = 3
)

type queueKey struct {
	group string
	api.QueueName
}

func (k queueKey) bytes() int {
	return queueBytes + len(k.group) + len(k.Model) + len(k.Priority) + len(k.Tenant)
}

// queue holds the waits that ended in the last windowSteps steps, summed over the routers.
type queue struct {
	reported int64   // the last step in which a report named it
	only     *router // the router that has named it; nil = several have
	steps    [windowSteps]api.Waits
}

// queueRow is the present state of a queue at one router. The router's next report replaces it.
type queueRow struct {
	queue                       *queue
	waiting, oldestMs, inFlight uint64
}

// queueWindows holds the queues that a report has named in the window.
type queueWindows struct {
	queues map[queueKey]*queue
	bytes  int
}

// add counts a report's waits, and returns its rows. It ignores a new queue that does not fit.
func (w *queueWindows) add(step int64, sender *router, report *api.RouterReport) (rows []queueRow) {
	for _, r := range report.Queues {
		key := queueKey{report.Group, r.QueueName}
		q := w.queues[key]
		if q == nil {
			if w.bytes+key.bytes() > maxQueueBytes {
				continue
			}
			q = &queue{only: sender}
			w.queues[key] = q
			w.bytes += key.bytes()
		}
		if q.only != sender {
			q.only = nil
		}
		q.reported = step
		q.steps[step%windowSteps].Add(api.Waits{Requests: r.Requests, WaitMs: r.WaitMs, LongestMs: r.LongestMs})
		rows = append(rows, queueRow{q, r.Waiting, r.OldestMs, r.InFlight})
	}
	return rows
}

// advance drops the steps that leave the window between two steps, and the queues that have no others.
func (w *queueWindows) advance(from, to int64) {
	for key, q := range w.queues {
		for s := max(from, to-windowSteps) + 1; s <= to; s++ {
			q.steps[s%windowSteps] = api.Waits{}
		}
		if to-q.reported >= windowSteps {
			delete(w.queues, key)
			w.bytes -= key.bytes()
		}
	}
}

// describeQueues returns all queues, in no order.
func (t *Table) describeQueues() (queues []api.Queue) {
	present := make(map[*queue]api.Waits, len(t.queues.queues))
	for _, r := range t.routers {
		for _, row := range r.queueRows {
			sum := present[row.queue]
			sum.Add(api.Waits{Waiting: row.waiting, OldestMs: row.oldestMs, InFlight: row.inFlight})
			present[row.queue] = sum
		}
	}
	for key, q := range t.queues.queues {
		sum := present[q]
		for _, step := range q.steps {
			sum.Add(step)
		}
		queues = append(queues, api.Queue{Group: key.group, QueueName: key.QueueName, Waits: sum, MeanMs: meanWaitMs(sum)})
	}
	return queues
}

// meanWaitMs returns api.Queue.MeanMs.
func meanWaitMs(w api.Waits) uint64 {
	return (w.WaitMs + w.OldestMs) / max(w.Requests+min(w.Waiting, 1), 1)
}

// longestWaitFirst orders the queues in the same way on every node.
func longestWaitFirst(a, b api.Queue) int {
	return cmp.Or(cmp.Compare(b.MeanMs, a.MeanMs), cmp.Compare(b.Requests, a.Requests),
		cmp.Compare(a.Group, b.Group), cmp.Compare(a.Model, b.Model), cmp.Compare(a.Priority, b.Priority), cmp.Compare(a.Tenant, b.Tenant))
}

// queueCount counts queues by queue.only.
type queueCount map[*router]int

// distinct returns the least number of tenants and priorities behind the queues. Each router has its own name for an
// unlisted key, so a batch job that reaches three routers has three queues, and must still count once.
func (c queueCount) distinct() int {
	most := 0
	for only, n := range c {
		if only != nil {
			most = max(most, n)
		}
	}
	return c[nil] + most
}

// saturatedModels returns the models for which most queues are slow, not counting those of low priority.
//
// A long queue alone is no evidence, because every batch job makes one. The routers keep other priorities and tenants
// fast beside it. When most of them are slow too, no order of the requests can help. Nor is one fast queue evidence
// against saturation, because fair shares keep a light tenant, such as a monitor, fast in any overload.
func (t *Table) saturatedModels(queues []api.Queue) (saturated []api.Saturation) {
	type verdict struct {
		slow, fast queueCount
		waits      api.Waits // of the slow queues
	}
	models := map[catalog.GroupKey]*verdict{}
	for _, q := range queues {
		if q.Priority == api.PriorityLow || q.Requests+q.Waiting == 0 {
			continue
		}
		key := catalog.GroupKey{Model: q.Model, RoutingGroup: q.Group}
		if models[key] == nil {
			models[key] = &verdict{slow: queueCount{}, fast: queueCount{}}
		}
		v := models[key]
		only := t.queues.queues[queueKey{q.Group, q.QueueName}].only
		if q.MeanMs < slowWaitMs {
			v.fast[only]++
			continue
		}
		v.slow[only]++
		v.waits.Add(q.Waits)
	}
	byName := func(a, b catalog.GroupKey) int {
		return cmp.Or(cmp.Compare(a.RoutingGroup, b.RoutingGroup), cmp.Compare(a.Model, b.Model))
	}
	for _, key := range slices.SortedFunc(maps.Keys(models), byName) {
		v := models[key]
		if v.slow.distinct() > v.fast.distinct() && v.waits.Requests+v.waits.Waiting >= minSlowRequests {
			saturated = append(saturated, api.Saturation{
				Group:   key.RoutingGroup,
				Model:   key.Model,
				Waiting: v.waits.Waiting,
				MeanMs:  meanWaitMs(v.waits),
			})
		}
	}
	return saturated
}

// Saturation says for each model with a queue whether the model is saturated.
func (t *Table) Saturation() map[catalog.GroupKey]bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.advance()
	queues := t.describeQueues()
	models := map[catalog.GroupKey]bool{}
	for _, q := range queues {
		models[catalog.GroupKey{Model: q.Model, RoutingGroup: q.Group}] = false
	}
	for _, m := range t.saturatedModels(queues) {
		models[catalog.GroupKey{Model: m.Model, RoutingGroup: m.Group}] = true
	}
	return models
}

func (p parser) queue(r *api.RouterReport) error {
	if len(r.Queues) == api.MaxReportQueues {
		return fmt.Errorf("more than %d queues", api.MaxReportQueues)
	}
	var q api.QueueReport
	err := p.object(func(key []byte) (err error) {
		switch string(key) {
		case "model_name":
			q.Model, err = p.text(api.MaxReportID)
		case "priority":
			q.Priority, err = p.text(api.MaxReportText)
		case "tenant":
			q.Tenant, err = p.text(api.MaxReportText)
		case "waiting":
			q.Waiting, err = p.Uint(maxCount)
		case "oldest_ms":
			q.OldestMs, err = p.Uint(maxCount)
		case "in_flight":
			q.InFlight, err = p.Uint(maxCount)
		case "requests":
			q.Requests, err = p.Uint(maxCount)
		case "wait_ms":
			q.WaitMs, err = p.Uint(maxCount)
		case "longest_ms":
			q.LongestMs, err = p.Uint(maxCount)
		default:
			err = p.Skip()
		}
		return err
	})
	r.Queues = append(r.Queues, q)
	return err
}
