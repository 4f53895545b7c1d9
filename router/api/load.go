package api

// NearlyFull is the utilization from which a node has the problem nearly_full.
const NearlyFull = 0.8

// MemoryLow is the NodeLoad.MemoryFill from which a node has the problem memory_low.
const MemoryLow = 0.85

// NodeLoad is the mean load of one node over the last 10 s. Utilizations range from 0 to 1.
type NodeLoad struct {
	EventBytes uint64  `json:"event_bytes_per_second"` // read from engines, including replays
	Loop       float64 `json:"loop"`                   // of the busiest event loop
	Lane       float64 `json:"lane"`                   // of the busiest lane
	CPU        float64 `json:"cpu"`                    // of the process's cores or CPU quota
	// Cores is what the process may use, so it uses CPU × Cores. It is 0 before release 1.2.
	Cores float64 `json:"cores,omitempty"`
	// Queries are those that the node admitted, and RefusedQueries the excess.
	Queries        float64 `json:"queries_per_second,omitempty"`
	RefusedQueries float64 `json:"refused_queries_per_second,omitempty"`
	// Card is the busier direction of the host's busiest network card, and CardSpeed that card's speed.
	// Both are 0 if the system reports no speed.
	Card      float64 `json:"card,omitempty"`
	CardSpeed uint64  `json:"card_bits_per_second,omitempty"`
	// The memory figures are current. MemoryFill is 1 where the node drops blocks: at seven
	// eighths of the budget, or at the index's own limit.
	MemoryFill   float64 `json:"memory_fill,omitempty"`
	MemoryNeeded uint64  `json:"memory_needed_bytes,omitempty"`
	MemoryBudget uint64  `json:"memory_budget_bytes,omitempty"`
	// MemoryOthers is what other processes, tmpfs and the kernel take of the node's cgroup limit or machine. It lowers the budget.
	MemoryOthers uint64 `json:"memory_others_bytes,omitempty"`
	// IndexLimit is --memory-limit if that is nearer than the budget, and otherwise 0.
	IndexLimit uint64 `json:"index_limit_bytes,omitempty"`
	// ResyncWaitCause is what the node's resyncs waited for longest, and ResyncWait the share of the time in which
	// one did. Both are zero if none waited. The runbook lists the causes.
	ResyncWaitCause string  `json:"resync_wait_cause,omitempty"`
	ResyncWait      float64 `json:"resync_wait,omitempty"`
	// Secrets is current, like the memory figures.
	Secrets SecretFaults `json:"secret_faults,omitzero"`
}

func (l *NodeLoad) nearlyFull() bool {
	return l != nil && max(l.Card, l.CPU, l.Lane, l.Loop) >= NearlyFull
}

// EventBalance returns the busiest live member's event bytes over its weighted share; 1 is even.
// It returns 0 if there are no events, or if the load of a live member is unknown.
func EventBalance(members []Member) float64 {
	var bytes, weights, highest float64
	for _, m := range members {
		if !m.Alive || m.Phase != "active" {
			continue
		}
		if m.Load == nil {
			return 0
		}
		weight := m.Weight
		if weight == 0 {
			weight = 1
		}
		bytes += float64(m.Load.EventBytes)
		weights += weight
		highest = max(highest, float64(m.Load.EventBytes)/weight)
	}
	if bytes == 0 {
		return 0
	}
	return highest * weights / bytes
}

// loads adds one problem for each node that is nearly full. A full card or CPU comes first, because more
// loops or lanes would not help then.
func (d *diagnosis) loads(members []Member) {
	orGrow := ""
	if moreNodesHelp(members, func(m Member) bool { return m.Load.nearlyFull() }) {
		orGrow = ", or add nodes"
	}
	for _, m := range members {
		warn := func(part string, used float64, remedy string) {
			d.addForNode("nearly_full", Warning, "%s is nearly full: its %s is %.0f %% busy; %s%s", m.Name, part, 100*used, remedy, orGrow)
		}
		switch l := m.Load; {
		case l == nil:
		case l.Card >= NearlyFull:
			warn("network card", l.Card, "give it a faster card")
		case l.refusesQueries(): // that problem says what fills the CPU
		case l.CPU >= NearlyFull:
			warn("CPU", l.CPU, "give it more CPU")
		case l.Lane >= NearlyFull: // a loop that waits for a lane is busy too
			warn("busiest lane", l.Lane, "give it more CPU and --lanes")
		case l.Loop >= NearlyFull:
			warn("busiest event loop", l.Loop, "give it more CPU and --loops")
		}
	}
}

func (d *diagnosis) memory(members []Member) {
	for _, m := range members {
		if m.Load == nil || m.Load.MemoryFill < MemoryLow {
			continue
		}
		remedy := "give it more memory"
		if m.Load.IndexLimit > 0 {
			remedy = "raise or remove --memory-limit"
		}
		d.addForNode("memory_low", Warning, "%s's memory is %.0f %% full, and blocks are dropped at 100 %%: %s, or add nodes", m.Name, 100*m.Load.MemoryFill, remedy)
	}
}

// rankLimits adds one problem for each member that makes the cluster refuse new ranks.
func (d *diagnosis) rankLimits(members []Member, workers []Worker) {
	ranks := 0
	for _, w := range workers {
		ranks += len(w.Listeners)
	}
	for _, m := range members {
		if m.MaxRanks == 0 || ranks < m.MaxRanks {
			continue
		}
		remedy := "give it more memory"
		if !m.Alive {
			remedy = "restart or remove that dead node"
		}
		d.addForNode("rank_limit", Warning, "%s has no memory for more than %s, so new ones are refused: unregister workers that are gone, or %s",
			m.Name, count(ranks, "rank"), remedy)
	}
}
