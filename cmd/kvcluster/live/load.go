package live

import (
	"cmp"
	"fmt"

	"github.com/kvcluster/kvcluster/router/api"
)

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
