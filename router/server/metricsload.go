package server

import "github.com/kvcluster/kvcluster/router/api"

var (
	descUtilization  = desc("kvcluster_utilization_ratio", "Use of this node's CPU, and of its busiest loop, lane and network card, over the last 10 s; 1 is full.", "resource")
	descMemoryFill   = desc("kvcluster_memory_fill_ratio", "Use of this node's memory budget or of --memory-limit, whichever is higher. Blocks are dropped above 1.")
	descMemoryNeeded = desc("kvcluster_memory_needed_bytes", "Memory that this process needs, including the garbage collector's headroom.")
	descMemoryBudget = desc("kvcluster_memory_budget_bytes", "Memory that this process may use.")
	descEventRate    = desc("kvcluster_event_bytes_per_second", "Bytes that this node read from engines, including replays, over the last 10 s.")
	descEventBalance = desc("kvcluster_event_balance_ratio", "Event bytes of the busiest member over its share; shares follow --weight. 0 if unknown or idle.")
)

func (e emitter) loads(members []api.Member, node string) {
	for _, m := range members {
		if l := m.Load; l != nil && m.Name == node {
			e.Gauge(descEventBalance, api.EventBalance(members))
			e.Gauge(descEventRate, float64(l.EventBytes))
			e.Gauge(descMemoryFill, l.MemoryFill)
			e.Gauge(descMemoryNeeded, float64(l.MemoryNeeded))
			e.Gauge(descMemoryBudget, float64(l.MemoryBudget))
			e.Gauge(descUtilization, l.Loop, "loop")
			e.Gauge(descUtilization, l.Lane, "lane")
			e.Gauge(descUtilization, l.CPU, "cpu")
			if l.CardSpeed > 0 {
				e.Gauge(descUtilization, l.Card, "card")
			}
		}
	}
}

var descBehindSeconds = desc("kvcluster_behind_seconds", "Upper bound for the age of the oldest event that this node has not applied; 0 while it keeps up.")

func (e emitter) backlogs(backlogs []api.Backlog, node string) {
	age := 0.0
	for _, b := range backlogs {
		if b.Node == node {
			age = max(age, b.Age().Seconds())
		}
	}
	e.Gauge(descBehindSeconds, age)
}
