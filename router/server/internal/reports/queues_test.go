package reports

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// waited returns a queue of model m from which ten requests have left after the given wait.
func waited(tenant string, wait time.Duration, waiting uint64) api.QueueReport {
	ms := uint64(wait.Milliseconds())
	return api.QueueReport{
		QueueName: api.QueueName{Model: "m", Priority: "normal", Tenant: tenant},
		Waits:     api.Waits{Waiting: waiting, OldestMs: min(waiting, 1) * ms, InFlight: 2, Requests: 10, WaitMs: 10 * ms, LongestMs: ms},
	}
}

func (r *rig) sendQueues(router, group string, queues ...api.QueueReport) {
	r.Helper()
	report := r.report(router)
	report.Group = group
	report.Queues = queues
	r.accept(report, report)
}

func TestQueuesAreSummedOverRoutersForOneWindow(t *testing.T) {
	run(t, func(r *rig) {
		want := func(waiting uint64, rows ...string) {
			r.Helper()
			routing := r.Routing(false)
			var got []string
			for _, q := range routing.Queues {
				got = append(got, fmt.Sprint(q.Group, " ", q.Tenant, " ", q.Waits, " ", q.MeanMs))
			}
			if !slices.Equal(got, rows) || routing.Waiting != waiting {
				r.Errorf("%d waiting in %q, want %d in %q", routing.Waiting, got, waiting, rows)
			}
		}
		r.sendQueues("p", "default", waited("a", time.Second, 7), waited("b", 0, 0))
		r.sendQueues("p", "default", waited("a", time.Second, 5))
		r.sendQueues("q", "default", waited("a", 4*time.Second, 1))
		r.sendQueues("e", "eu", waited("a", time.Second, 3))
		want(9, "default a {6 4000 4 30 60000 4000} 2064", "eu a {3 1000 2 10 10000 1000} 1000", "default b {0 0 0 10 0 0} 0")

		time.Sleep(3 * stepLength) // the requests of a vanished router no longer wait
		r.sendQueues("q", "default", waited("a", time.Second, 0))
		want(0, "default a {0 0 2 40 70000 4000} 1750", "eu a {0 0 0 10 10000 1000} 1000", "default b {0 0 0 10 0 0} 0")

		time.Sleep(3 * stepLength)
		want(0, "default a {0 0 0 10 10000 1000} 1000")
		time.Sleep(3 * stepLength)
		want(0)
	})
}

func TestModelIsSaturatedWhenMostOfItsQueuesAreSlow(t *testing.T) {
	slow := func(tenant string) api.QueueReport { return waited(tenant, 16*time.Second, 37) }
	fast := func(tenant string) api.QueueReport { return waited(tenant, 200*time.Millisecond, 1) }
	flex := slow("a")
	flex.Priority = api.PriorityLow
	urgent := fast("a")
	urgent.Priority = "high"
	otherModel := fast("b")
	otherModel.Model = "small"
	only := func(tenant string, w api.Waits) api.QueueReport {
		return api.QueueReport{QueueName: slow(tenant).QueueName, Waits: w}
	}
	for name, c := range map[string]struct {
		queues []api.QueueReport
		want   string
	}{
		"chat and batch in one queue":     {[]api.QueueReport{slow("a")}, "m (37 waiting, mean wait 16s)"},
		"flex batch alone":                {[]api.QueueReport{flex}, ""},
		"flex batch beside fast chat":     {[]api.QueueReport{flex, fast("a")}, ""},
		"flex batch beside slow chat":     {[]api.QueueReport{flex, slow("a")}, "m (37 waiting, mean wait 16s)"},
		"batch under another key":         {[]api.QueueReport{slow("a"), fast("b")}, ""},
		"batch below the chat's priority": {[]api.QueueReport{slow("a"), urgent}, ""},
		"slow tenants beside a monitor":   {[]api.QueueReport{slow("a"), slow("b"), fast("c")}, "m (74 waiting, mean wait 16s)"},
		"another model is fast":           {[]api.QueueReport{slow("a"), otherModel}, "m (37 waiting, mean wait 16s)"},
		"another tenant has only streams": {[]api.QueueReport{slow("a"), only("b", api.Waits{InFlight: 1})}, "m (37 waiting, mean wait 16s)"},
		"no request leaves":               {[]api.QueueReport{only("a", api.Waits{Waiting: 3, OldestMs: 90_000})}, "m (3 waiting, mean wait 1m30s)"},
		"one unlucky request":             {[]api.QueueReport{only("a", api.Waits{Waiting: 1, OldestMs: 9000})}, ""},
		"one slow request among many":     {[]api.QueueReport{only("a", api.Waits{Waiting: 4, OldestMs: 9000, Requests: 50})}, ""},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(r *rig) {
				if c.want != "" {
					c.want = "warning model_saturated: the engines cannot keep up with " + c.want +
						`; add engines, or send batch jobs with "service_tier": "flex"`
				}
				r.sendQueues("p", "default", c.queues...)
				r.sendQueues("e", "eu", fast("a"), fast("b"))
				r.wantProblems(c.want)
				if got, listed := r.Saturation()[catalog.GroupKey{Model: "m", RoutingGroup: "default"}]; !listed || got != (c.want != "") {
					r.Errorf("the metric's models are %v", r.Saturation())
				}
				for range windowSteps {
					time.Sleep(stepLength)
					r.sendQueues("p", "default")
					r.sendQueues("e", "eu")
				}
				r.wantProblems("")
			})
		})
	}
}

func TestBatchThatSeveralRoutersNameDifferentlyCountsOnce(t *testing.T) {
	run(t, func(r *rig) {
		r.sendQueues("p", "default", waited("batch at p", time.Minute, 9), waited("chat at p", 0, 0))
		r.sendQueues("q", "default", waited("batch at q", time.Minute, 9))
		r.sendQueues("s", "default", waited("batch at s", time.Minute, 9))
		r.wantProblems("")
		r.sendQueues("p", "default", waited("listed", time.Minute, 1))
		r.sendQueues("q", "default", waited("listed", time.Minute, 1))
		if r.Summary().Saturated == nil {
			r.Error("two slow tenants beside a fast one are no saturation")
		}
	})
}

func TestQueuesAreBoundedAndRefuseNoReport(t *testing.T) {
	run(t, func(r *rig) {
		send := func(format string, first int) {
			var queues []api.QueueReport
			for i := range api.MaxReportQueues {
				queues = append(queues, waited(fmt.Sprintf(format, first+i), 0, 0))
			}
			r.sendQueues("p", "default", queues...)
		}
		for i := range 20 {
			send("%250d", i*api.MaxReportQueues)
		}
		if n := len(r.Routing(false).Queues); n == 0 || n*(queueBytes+250) > maxQueueBytes {
			r.Errorf("%d queues with long names", n)
		}
		time.Sleep(windowSteps * stepLength)
		send("%d", 0)
		if n := len(r.Routing(false).Queues); n != api.MaxReportQueues {
			r.Errorf("%d queues after the long ones have expired", n)
		}
	})
}
