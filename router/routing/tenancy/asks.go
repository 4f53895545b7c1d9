package tenancy

import (
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/router/routing/queue"
	"github.com/kvcluster/kvcluster/router/routing/request"
)

// noPriority is above every priority, so that the lowest of a request's priorities is their minimum.
const noPriority queue.Priority = math.MaxInt

// maxTime is the longest deadline. A longer one is cut to it, so that no sum of times overflows.
const maxTime = 24 * time.Hour

// VLLMPriorityHeader replaces the field "priority" in vLLM, where a lower number goes first.
const VLLMPriorityHeader = "X-Vllm-Priority"

// priorityNames are the priorities by their own names, as the file has them.
var priorityNames = map[string]queue.Priority{"low": queue.Low, "normal": queue.Normal, "high": queue.High}

// smgClasses are the values of X-Smg-Priority.
var smgClasses = map[string]queue.Priority{"bulk": queue.Low, "default": queue.Normal, "interactive": queue.High, "system": queue.High}

// serviceTiers are the values of service_tier in OpenAI's and Anthropic's APIs that can lower a priority.
var serviceTiers = map[string]queue.Priority{"flex": queue.Low, "default": queue.Normal, "standard_only": queue.Normal}

// asks is what a request's headers ask for. Of several priorities or times, the lowest counts.
type asks struct {
	objectives map[string]queue.Priority

	priority       queue.Priority // noPriority = none
	deadline, pace time.Duration  // 0 = none
	invalid        string         // the last header with an invalid value
}

// askHeaders have a function that reads one value, and reports whether that is valid.
var askHeaders = []struct {
	name string
	read func(a *asks, value string) bool
}{
	{"X-Llm-D-Inference-Objective", (*asks).readObjective},
	{"X-Gateway-Inference-Objective", (*asks).readObjective},
	{"X-Smg-Priority", (*asks).readClass},
	{"X-Dynamo-Request-Priority", (*asks).readNumber},
	{"X-Dynamo-Request-Strict-Priority", (*asks).readNumber},
	{VLLMPriorityHeader, (*asks).readVLLMNumber},
	{"X-Llm-D-Slo-Ttft-Ms", (*asks).readDeadline},
	{"X-Slo-Ttft-Ms", (*asks).readDeadline},
	{"X-Llm-D-Inference-Ttl", (*asks).readLongestWait},
	{"X-Llm-D-Slo-Tpot-Ms", (*asks).readPace},
	{"X-Slo-Tpot-Ms", (*asks).readPace},
}

func readAsks(header Header, objectives map[string]queue.Priority) *asks {
	a := &asks{objectives: objectives, priority: noPriority}
	for _, h := range askHeaders {
		for _, value := range header(h.name) {
			if value = strings.TrimSpace(value); value != "" && !h.read(a, value) {
				a.invalid = h.name
			}
		}
	}
	return a
}

func (a *asks) readName(names map[string]queue.Priority, value string) bool {
	priority, known := names[strings.ToLower(value)]
	if known {
		a.priority = min(a.priority, priority)
	}
	return known
}

func (a *asks) readObjective(value string) bool {
	return a.readName(a.objectives, value) || a.readName(priorityNames, value)
}

func (a *asks) readClass(value string) bool { return a.readName(smgClasses, value) }

// readNumber reads a priority of Dynamo, where a higher number goes first and 0 is the default.
func (a *asks) readNumber(value string) bool {
	number, err := strconv.ParseInt(value, 10, 64)
	switch {
	case err != nil:
		return false
	case number < 0:
		a.priority = min(a.priority, queue.Low)
	case number > 0:
		a.priority = min(a.priority, queue.High)
	}
	return true
}

// readVLLMNumber never raises a priority, because a gateway that sets its own headers may pass this one on unchecked.
func (a *asks) readVLLMNumber(value string) bool {
	number, err := strconv.ParseInt(value, 10, 64)
	if err == nil && number > 0 {
		a.priority = min(a.priority, queue.Low)
	}
	return err == nil
}

func (a *asks) readDeadline(value string) bool { return readMilliseconds(&a.deadline, value) }

func (a *asks) readPace(value string) bool { return readMilliseconds(&a.pace, value) }

// readLongestWait reads a duration such as 1.5s. With 0, the request is refused if it would have to wait.
func (a *asks) readLongestWait(value string) bool {
	wait, err := time.ParseDuration(value)
	if err != nil || wait < 0 {
		return false
	}
	shorten(&a.deadline, wait)
	return true
}

// readMilliseconds reads a limit, for which 0 means none.
func readMilliseconds(limit *time.Duration, value string) bool {
	ms, err := strconv.ParseFloat(value, 64)
	if err != nil || math.IsNaN(ms) || ms < 0 {
		return false
	}
	if ms > 0 {
		shorten(limit, time.Duration(min(ms*float64(time.Millisecond), float64(maxTime))))
	}
	return true
}

func shorten(limit *time.Duration, to time.Duration) {
	to = min(max(to, time.Nanosecond), maxTime)
	if *limit == 0 || to < *limit {
		*limit = to
	}
}

// Lower returns a priority, or a lower one that a request's body asks for. The dialects are those of the request's
// engines. A body never raises the priority, because even a trusted gateway passes on the body that its client wrote.
func Lower(priority queue.Priority, body request.Fields, dialects request.Dialect) queue.Priority {
	defersInDynamo := body["nvext"].Get("agent_hints.priority").Num < 0
	defersInVLLM := body["priority"].Num > 0 && !dialects.Has(request.AnyPriorityMayLead)
	if defersInDynamo || defersInVLLM {
		return queue.Low
	}
	if tier, known := serviceTiers[body["service_tier"].Str]; known {
		return min(priority, tier)
	}
	return priority
}
