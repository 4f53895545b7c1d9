package live

import (
	"fmt"
	"strings"

	"github.com/kvcluster/kvcluster/router/api"
)

// processText describes a node's memory, CPUs and placement.
func processText(p *api.Process) string {
	if p == nil {
		return "unknown"
	}
	memory, lanes := "unknown", "not pinned"
	if p.Resident > 0 {
		memory = Size(p.Resident)
	}
	if p.MemoryLimit > 0 {
		memory += " of " + Size(p.MemoryLimit)
	}
	if len(p.PinnedCPUs) > 0 {
		lanes = "pinned to CPUs " + cpuList(p.PinnedCPUs)
	}
	cpus := fmt.Sprint(p.CPUs)
	if p.NUMANode != nil {
		cpus += fmt.Sprint(" on NUMA node ", *p.NUMANode)
	}
	if p.ThreadLimit > 0 {
		cpus += fmt.Sprintf(" (using %d: the host is busy, or a quota applies)", p.ThreadLimit)
	}
	if p.Loops > 0 {
		cpus += fmt.Sprint("   loops ", p.Loops)
	}
	if advice := p.Advice(); advice != "" {
		lanes += "\n            " + advice
	}
	return fmt.Sprintf("memory %s   CPUs %s   lanes %s", memory, cpus, lanes)
}

// cpuList formats CPUs as --cpus takes them: 2-5,8.
func cpuList(cpus []int) string {
	var parts []string
	for len(cpus) > 0 {
		n := 1
		for n < len(cpus) && cpus[n] == cpus[0]+n {
			n++
		}
		part := fmt.Sprint(cpus[0])
		if n > 1 {
			part += fmt.Sprint("-", cpus[n-1])
		}
		parts, cpus = append(parts, part), cpus[n:]
	}
	return strings.Join(parts, ",")
}
