package gossip

import (
	"log/slog"
	"slices"
	"strings"
	"time"
)

// ForeignNode is a foreign node: it has this node's label but another cluster ID. Either an address was
// reused, or a node bootstrapped again after losing its data directory.
type ForeignNode struct {
	Meta
	Last time.Time // time of the latest greeting to or from the node
}

const (
	// foreignNodeRounds is the number of Config.Rejoin intervals for which a foreign node is remembered.
	// Members retry their dead peers in every interval, which refreshes the entry.
	foreignNodeRounds = 6
	maxForeignNodes   = 64
)

// noteForeignNode records a foreign node after a greeting in either direction, and logs it if it is new.
// Nodes that are known only through gossip are not recorded, because they may be dead.
func (g *Gossip) noteForeignNode(m Meta) {
	g.table.dropForeign(nodeName(m))
	if !g.table.recordForeign(m, foreignNodeRounds*g.cfg.Rejoin) {
		return
	}
	_, cluster := g.table.own()
	g.log.emit(slog.LevelInfo, "foreign "+m.ServerID, "another cluster uses this cluster's name; ignoring its nodes",
		"label", g.cfg.Label, "its_node", m.Name, "its_http", m.HTTP, "its_cluster", m.ClusterID, "cluster", cluster)
}

// ForeignNodes returns the foreign nodes that were seen in the last foreignNodeRounds rounds of Run, sorted by name.
func (g *Gossip) ForeignNodes() []ForeignNode {
	return g.table.foreignNodes(foreignNodeRounds * g.cfg.Rejoin)
}

// recordForeign records a foreign node and reports whether it was not seen within ttl. It ignores new nodes
// beyond maxForeignNodes.
func (t *table) recordForeign(m Meta, ttl time.Duration) (isNew bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := time.Now()
	for id, s := range t.mu.foreign {
		if now.Sub(s.Last) > ttl {
			delete(t.mu.foreign, id)
		}
	}
	_, known := t.mu.foreign[m.ServerID]
	if !known && len(t.mu.foreign) >= maxForeignNodes {
		return false
	}
	t.mu.foreign[m.ServerID] = ForeignNode{m, now}
	return !known
}

func (t *table) foreignNodes(ttl time.Duration) (out []ForeignNode) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, s := range t.mu.foreign {
		if time.Since(s.Last) <= ttl {
			out = append(out, s)
		}
	}
	slices.SortFunc(out, func(a, b ForeignNode) int { return strings.Compare(a.Name+a.ServerID, b.Name+b.ServerID) })
	return out
}

// dropForeign deletes a process that became a peer before it chose another cluster. memberlist would keep it alive
// with its old metadata, because it still responds to probes.
func (t *table) dropForeign(name string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.mu.processes[name] != nil {
		delete(t.mu.processes, name)
		t.markDirty()
	}
}
