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
		text += fmt.Sprintf("   memory %.0f %% of %s", 100*l.MemoryFill, Size(cmp.Or(l.IndexLimit, l.MemoryBudget)))
	}
	if l.CardSpeed > 0 {
		text += fmt.Sprintf("   card %.0f %% of %sbit/s", 100*l.Card, Count(float64(l.CardSpeed)))
	}
	return text
}

// withoutLoads returns the snapshot for a screen that is too small for the loads, and whether it had any.
func (s *Snapshot) withoutLoads() (short *Snapshot, shorter bool) {
	short = new(*s)
	short.Nodes = nil
	for _, n := range s.Nodes {
		shorter, n.Load = shorter || n.Load != nil, nil
		short.Nodes = append(short.Nodes, n)
	}
	return short, shorter
}

// balanceText names what each balance measures, because even blocks do not imply even events.
func balanceText(c *api.Cluster) string {
	text := fmt.Sprintf("balance %.2f by blocks", c.Balance)
	if c.EventBalance > 0 {
		text += fmt.Sprintf(", %.2f by events", c.EventBalance)
	}
	return text
}
