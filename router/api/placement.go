package api

import "fmt"

// Placement describes where a node's threads run.
type Placement struct {
	Loops           int    `json:"loops,omitempty"`
	NUMANode        *int   `json:"numa_node,omitempty"`         // set while --numa-node binds the process
	UsableNUMANodes []int  `json:"usable_numa_nodes,omitempty"` // those on which its threads may run
	PlacementFault  string `json:"placement_fault,omitempty"`   // why --numa-node does not hold, with the remedy
}

// Advice says how a node that spans sockets can do better, and is empty for any other. Such a node works, so this is no Problem.
func (p Placement) Advice() string {
	if len(p.UsableNUMANodes) < 2 || p.PlacementFault != "" {
		return ""
	}
	return fmt.Sprintf("this node spans %d NUMA nodes; to keep memory local, run one on each with --numa-node N --per-socket", len(p.UsableNUMANodes))
}
