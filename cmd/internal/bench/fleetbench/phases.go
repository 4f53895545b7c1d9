package fleetbench

import (
	"context"
	"slices"
)

// phase is one step of a run.
type phase struct {
	name string
	run  func(*fleetRun, context.Context) error
	// undoes names the phase whose node this one starts again.
	undoes string
}

// memoryPhase has a cluster of its own, because no cache may ever have held a block.
var memoryPhase = phase{name: "memory", run: (*fleetRun).memory}

// phases share one cluster, in this order.
var phases = []phase{
	{name: "register", run: (*fleetRun).register},
	{name: "idle", run: (*fleetRun).idle},
	{name: "metrics", run: (*fleetRun).scrape},
	{name: "dump", run: (*fleetRun).dump},
	{name: "tools", run: (*fleetRun).tools},
	{name: "add", run: (*fleetRun).add},
	{name: "churn", run: (*fleetRun).churn},
	{name: "proxy", run: (*fleetRun).proxy},
	{name: "unregister", run: (*fleetRun).unregister},
	{name: "kill", run: (*fleetRun).kill},
	{name: "return", run: (*fleetRun).restart, undoes: "kill"},
	{name: "join", run: (*fleetRun).join},
	{name: "stop", run: (*fleetRun).stop},
	{name: "restart", run: (*fleetRun).restart, undoes: "stop"},
	{name: "replace", run: (*fleetRun).replace},
}

// PhaseNames returns the names of all phases, in the order in which they run.
func PhaseNames() []string {
	names := []string{memoryPhase.name}
	for _, p := range phases {
		names = append(names, p.name)
	}
	return names
}

// plan returns the selected phases of the shared cluster, with those that they need. A node that has ended
// starts again before any other phase.
func (c *Config) plan() (plan []phase) {
	selected := func(p phase) bool { return c.selects(p.name) }
	for i, p := range phases {
		later := phases[i+1:]
		needed := selected(p)
		switch {
		case i == 0 || p.undoes != "" && c.selects(p.undoes):
			needed = needed || slices.ContainsFunc(later, selected)
		case len(later) > 0 && later[0].undoes == p.name:
			needed = needed || selected(later[0])
		}
		if needed {
			plan = append(plan, p)
		}
	}
	return plan
}
