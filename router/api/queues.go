package api

import (
	"cmp"
	"fmt"
	"time"
)

// MaxReportQueues bounds RouterReport.Queues.
const MaxReportQueues = 1024

// OtherTenants stands for the tenants of a model that exceed a router's limit on queues that it shows.
const OtherTenants = "(other)"

// PriorityLow is the QueueName.Priority of requests that wait by design, such as those with the service tier flex.
const PriorityLow = "low"

// QueueName says whose requests a queue holds.
type QueueName struct {
	Model    string `json:"model_name"` // of the index; it includes the model's adapters
	Priority string `json:"priority"`   // "low", "normal" or "high"
	Tenant   string `json:"tenant"`     // never an API key
}

// Waits describes a queue at the end of a period, and the waits that ended in that period.
type Waits struct {
	Waiting  uint64 `json:"waiting"`
	OldestMs uint64 `json:"oldest_ms"` // the wait so far of the oldest waiting request
	InFlight uint64 `json:"in_flight"`

	Requests  uint64 `json:"requests"` // whose wait ended, including those that were sent at once
	WaitMs    uint64 `json:"wait_ms"`  // the sum of their waits
	LongestMs uint64 `json:"longest_ms"`
}

// Add includes the figures of another router or period.
func (w *Waits) Add(x Waits) {
	w.Waiting += x.Waiting
	w.OldestMs = max(w.OldestMs, x.OldestMs)
	w.InFlight += x.InFlight
	w.Requests += x.Requests
	w.WaitMs += x.WaitMs
	w.LongestMs = max(w.LongestMs, x.LongestMs)
}

// QueueReport is one queue in a RouterReport.
type QueueReport struct {
	QueueName
	Waits
}

// Queue is the requests of one model, priority and tenant, summed over the routers of a routing group.
type Queue struct {
	Group string `json:"routing_group"`
	QueueName
	Waits
	// MeanMs is the mean wait. It includes the oldest waiting request, so it also grows while no request leaves.
	MeanMs uint64 `json:"mean_ms"`
}

// Saturation describes a model whose engines cannot keep up: most of its queues have a long mean wait.
// Queues of PriorityLow do not count.
type Saturation struct {
	Group   string `json:"routing_group"`
	Model   string `json:"model_name"`
	Waiting uint64 `json:"waiting"` // in the slow queues, like MeanMs
	MeanMs  uint64 `json:"mean_ms"`
}

// saturation adds one problem for all saturated models.
func (d *diagnosis) saturation(saturated []Saturation) {
	var models []string
	for _, s := range saturated[:min(len(saturated), maxNamed)] {
		name := fmt.Sprintf("%.80s", cmp.Or(s.Model, "an unnamed model"))
		if s.Group != "default" {
			name += fmt.Sprintf(" in routing group %.80s", s.Group)
		}
		mean := (time.Duration(s.MeanMs) * time.Millisecond).Round(time.Second)
		models = append(models, fmt.Sprintf("%s (%d waiting, mean wait %v)", name, s.Waiting, mean))
	}
	if len(models) > 0 {
		d.add("model_saturated", Warning, `the engines cannot keep up with %s; add engines, or send batch jobs with "service_tier": "flex"`,
			firstOf(models, len(saturated)))
	}
}
