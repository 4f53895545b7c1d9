package sim

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/cluster/control"
)

// A member that gossips but does not participate is treated as dead. It loses its streams, gets no replicas
// and delays no repair, even when another member dies. Other nodes report it as stuck, and it recovers
// automatically when the fault ends.
func TestStuck(t *testing.T) {
	testtier.System.Require(t)
	t.Parallel()
	for _, c := range []struct {
		name string
		do   func(*world, *Step)
		from func(*world) string // selects the affected node
	}{
		{"port of a reader", (*world).blockPort, firstIngestNode},
		{"port of the leader", (*world).blockPort, leader},
		{"disk of a reader", (*world).fullDisk, firstIngestNode},
		{"disk of the leader", (*world).fullDisk, leader},
	} {
		t.Run(c.name, func(t *testing.T) {
			for seed := range seeds(3) {
				inBubble(t, func(t *testing.T) { stuck(t, seed, c.do, c.from) })
			}
		})
	}
}

// firstIngestNode returns the ingest node of the first stream.
func firstIngestNode(w *world) string {
	v := w.view()
	return v.Assignment(v.Catalog.Sources()[0].ID).Node
}

// leader returns the name of the Raft leader, or "" if there is none.
func stuck(t *testing.T, seed uint64, do func(*world, *Step), from func(*world) string) {
	w := newWorld(Config{Seed: seed, Nodes: 5, Engines: 4, Partitions: 8, Replicas: 2})
	w.counts.Steps = map[string]int{}
	w.begin()
	w.traffic(early)
	name := from(w)
	at := slices.IndexFunc(w.nodes, func(n *node) bool { return n.name == name })
	victim := w.nodes[at]
	do(w, &Step{A: at})
	w.engineRestarts(&Step{A: int(seed)}) // causes a Raft entry, without which a full disk has no effect

	w.within(6*time.Second, func() string { return w.usesStuck(victim) })
	w.within(grace+4*time.Second, func() string { return w.lacksReplicas(victim) })
	w.nodes[(at+1)%len(w.nodes)].kill()
	w.within(detect+grace+4*time.Second, func() string { return w.lacksReplicas(victim) + w.usesStuck(victim) })
	w.finish()
	w.end()
	for _, f := range w.mu.failures {
		t.Errorf("seed %d: %s", seed, f)
	}
}

// usesStuck returns a problem if the victim still has a stream, a stream is still catching up, or another
// node does not report the victim as stuck.
func (w *world) usesStuck(victim *node) string {
	v := w.view()
	for _, s := range v.Catalog.Sources() {
		if at := v.Assignment(s.ID).Node; at == victim.name || s.Ranks[0].CatchingUp {
			return fmt.Sprintf("source %d is read by %s, filling: %t", s.ID, at, s.Ranks[0].CatchingUp)
		}
	}
	for _, n := range w.up() {
		for _, m := range n.member.Control().Members() {
			if n != victim && m.Name == victim.name && (m.Condition != control.ConditionStuck || m.Reason == "") {
				return fmt.Sprintf("%s shows it as %s %q", n.name, m.Condition, m.Reason)
			}
		}
	}
	return ""
}

// lacksReplicas returns a problem if a partition has too few ready owners apart from the victim.
func (w *world) lacksReplicas(victim *node) string {
	v := w.view()
	for p, owners := range v.Owners {
		ready := 0
		for _, n := range w.up() {
			if n != victim && v.Ready(uint32(p), n.name) {
				ready++
			}
		}
		if ready < w.cfg.Replicas {
			return fmt.Sprintf("partition %d has %d copies: %v, changes %+v", p, ready, owners, v.Jobs)
		}
	}
	return ""
}
