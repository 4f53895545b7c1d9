package gossip

import (
	"log/slog"
	"slices"
	"strings"
	"time"
)

// Stranger is a node of another cluster under the same label: one of the two was founded by
// mistake, as a rule because a founder had lost its data folder and was started again.
type Stranger struct {
	Meta
	Last time.Time // heard of
}

const (
	// strangerRounds is how many rounds of Config.Rejoin a stranger is remembered: members
	// look for nodes that they have lost, and meet it, once in each.
	strangerRounds = 6
	maxStrangers   = 64
)

// noteStranger remembers a node of another cluster that has greeted this one or answered it,
// and says so when it is news. What memberlist has heard of may be dead.
func (g *Gossip) noteStranger(m Meta) {
	if !g.table.meet(m, strangerRounds*g.cfg.Rejoin) {
		return
	}
	_, cluster := g.table.own()
	g.log.tell(slog.LevelWarn, "stranger "+m.ServerID, "another cluster uses this cluster's name; ignoring its nodes",
		"label", g.cfg.Label, "its_node", m.Name, "its_http", m.HTTP, "its_cluster", m.ClusterID, "cluster", cluster)
}

// Strangers returns the nodes of other clusters that were heard of within the last rounds of
// Run, by name.
func (g *Gossip) Strangers() []Stranger { return g.table.strangers(strangerRounds * g.cfg.Rejoin) }

// meet notes a stranger, and reports whether it had not been heard of for so long.
func (t *table) meet(m Meta, forget time.Duration) (news bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := time.Now()
	for id, s := range t.mu.met {
		if now.Sub(s.Last) > forget {
			delete(t.mu.met, id)
		}
	}
	_, known := t.mu.met[m.ServerID]
	if !known && len(t.mu.met) >= maxStrangers {
		return false
	}
	t.mu.met[m.ServerID] = Stranger{m, now}
	return !known
}

func (t *table) strangers(forget time.Duration) (out []Stranger) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, s := range t.mu.met {
		if time.Since(s.Last) <= forget {
			out = append(out, s)
		}
	}
	slices.SortFunc(out, func(a, b Stranger) int { return strings.Compare(a.Name+a.ServerID, b.Name+b.ServerID) })
	return out
}
