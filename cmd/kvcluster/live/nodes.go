package live

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/kvcluster/kvcluster/router/api"
)

// maxNodeName keeps the rows of healthy nodes within 80 columns.
const maxNodeName = 18

// worstFirst returns the nodes in the order in which they need attention: dead ones, those with a problem, those that
// join or leave, and then the fullest.
func (s *Snapshot) worstFirst() []api.Member {
	critical := map[string]bool{}
	troubled := map[string]bool{}
	for _, p := range s.Problems {
		troubled[p.Node] = true
		if p.Severity == api.Critical {
			critical[p.Node] = true
		}
	}
	nodes := slices.Clone(s.Nodes)
	slices.SortStableFunc(nodes, func(a, b api.Member) int {
		return cmp.Or(
			trueFirst(!a.Alive, !b.Alive),
			trueFirst(critical[a.Name], critical[b.Name]),
			trueFirst(troubled[a.Name], troubled[b.Name]),
			trueFirst(a.Phase != "active", b.Phase != "active"),
			cmp.Compare(tenthsUsed(b.Load), tenthsUsed(a.Load)),
		)
	})
	return nodes
}

// tenthsUsed measures a node's scarcest resource coarsely, so that similar nodes keep their order between refreshes.
func tenthsUsed(l *api.NodeLoad) int {
	if l == nil {
		return 0
	}
	return int(10 * max(l.MemoryFill, l.CPU, l.Card, l.Loop, l.Lane))
}

func nodeState(n api.Member) string {
	if !n.Alive {
		return "DEAD"
	}
	return n.Phase
}

func nodeTable(w io.Writer, now *Snapshot, limit int, details bool) error {
	nodes := now.worstFirst()[:min(limit, len(now.Nodes))]
	if len(nodes) == 0 {
		return nil
	}
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	columns := "MEMORY\tBUSY"
	if details {
		columns = "ROLE\tPARTITIONS\tLOAD"
	}
	fmt.Fprintf(t, "\n  NODE\tSTATE\tSTREAMS\tBLOCKS\t%s\n", columns)
	for _, n := range nodes {
		name := shorten(n.Name, maxNodeName)
		cells := memoryText(n.Load) + "\t" + busiestText(n.Load)
		if details {
			name = shortName(n.Name)
			cells = fmt.Sprintf("%s\t%d of %d ready\t", Role(n), n.Ready, n.Partitions)
			if n.Load != nil {
				cells += loadText(n.Load)
			}
		}
		blocks := "-"
		if now.Cluster == nil {
			blocks = Count(float64(now.held()))
		} else if n.Blocks > 0 {
			blocks = Count(float64(n.Blocks))
		}
		fmt.Fprintf(t, "  %s\t%s\t%d\t%s\t%s\n", name, nodeState(n), n.Sources, blocks, cells)
	}
	if more := len(now.Nodes) - len(nodes); more > 0 {
		fmt.Fprintf(t, "  and %d more: kvcluster members\n", more)
	}
	return t.Flush()
}

// loadText describes a node's event bytes and how busy its parts are.
func loadText(l *api.NodeLoad) string {
	text := fmt.Sprintf("events %sB/s   loop %.0f %%   lane %.0f %%   CPU %.0f %%", Count(float64(l.EventBytes)), 100*l.Loop, 100*l.Lane, 100*l.CPU)
	if l.MemoryBudget > 0 {
		text += "   memory " + memoryText(l)
	}
	if l.CardSpeed > 0 {
		text += fmt.Sprintf("   network %.0f %% of %sbit/s", 100*l.Card, Count(float64(l.CardSpeed)))
	}
	return text
}

func memoryText(l *api.NodeLoad) string {
	if l == nil || l.MemoryBudget == 0 {
		return "-"
	}
	text := fmt.Sprintf("%.0f %% of %s", 100*l.MemoryFill, Size(cmp.Or(l.IndexLimit, l.MemoryBudget)))
	if l.MemoryOthers > l.MemoryBudget/16 { // the kernel always takes a little
		text += ", others " + Size(l.MemoryOthers)
	}
	return text
}

// lowestRankLimit returns the member that limits the cluster's ranks. ok is false if none has a limit.
func lowestRankLimit(members []api.Member) (lowest api.Member, ok bool) {
	for _, m := range members {
		if m.MaxRanks > 0 && (!ok || m.MaxRanks < lowest.MaxRanks) {
			lowest = m
			ok = true
		}
	}
	return lowest, ok
}

// busiestText names the resource that a node would exhaust first.
func busiestText(l *api.NodeLoad) string {
	if l == nil {
		return "-"
	}
	used := max(l.CPU, l.Card, l.Loop, l.Lane)
	resource := "thread"
	switch used {
	case l.CPU:
		resource = "CPU"
	case l.Card:
		resource = "network"
	}
	return fmt.Sprintf("%.0f %% %s", 100*used, resource)
}

// balanceText names what each balance measures, because even blocks do not imply even events.
func balanceText(c *api.Cluster) string {
	text := fmt.Sprintf("balance %.2f by blocks", c.Balance)
	if c.EventBalance > 0 {
		text += fmt.Sprintf(", %.2f by events", c.EventBalance)
	}
	return text
}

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

// notableResyncWait is the share of the time from which a wait limits a node's resyncs.
const notableResyncWait = 0.5

// resyncWaitTexts explains the causes of api.NodeLoad.ResyncWaitCause. docs/runbook.md has the same list.
var resyncWaitTexts = map[string]string{
	"deferred":  "a failover or quarantine to end",
	"retry":     "a retry: see \"fill failed\" in its log",
	"memory":    "memory: give it more",
	"source":    "dumps from other owners: check their load",
	"index":     "its lanes: give it more CPU and --lanes",
	"copy_rate": "--copy-rate: raise or remove that limit",
	"cpu":       "CPU, which queries and events get first",
	"network":   "the new owners: check their network and CPU",
}

// resyncNotes says what limits each node's resyncs. That is no problem, because every resync has some limit.
func resyncNotes(nodes []api.Member) (notes []api.Problem) {
	for _, n := range nodes {
		if n.Load == nil || n.Load.ResyncWait < notableResyncWait {
			continue
		}
		cause := cmp.Or(resyncWaitTexts[n.Load.ResyncWaitCause], n.Load.ResyncWaitCause) // a later release may add causes
		text := fmt.Sprintf("%s's resyncs wait %.0f %% of the time for %s", n.Name, 100*n.Load.ResyncWait, cause)
		notes = append(notes, api.Problem{Node: n.Name, Text: text})
	}
	return notes
}
