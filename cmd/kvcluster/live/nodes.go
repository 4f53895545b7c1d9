package live

import (
	"cmp"
	"fmt"
	"io"
	"slices"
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
