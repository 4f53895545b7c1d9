package sim

import (
	"context"
	"fmt"
	"math/bits"
	"slices"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/chaos/model"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/cluster/stream"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard"
)

// quietFor is how long a cluster may take to converge after the last fault. It covers the grace period,
// the resyncs after it and the linger time of former owners, with a wide margin.
const quietFor = 90 * time.Second

// maxReturn is the documented ten minutes, scaled like world.stuckAfter.
const maxReturn = 3 * time.Minute

// finish ends all faults, waits for the cluster to converge, and runs the final checks.
func (w *world) finish() {
	w.logf("all faults end")
	w.healAll()
	healedAt := time.Now()
	w.memoryLimit.lifted.Store(true)
	w.revive()
	if w.cfg.Upgrade {
		w.completeUpgrade()
		healedAt = time.Now()
	}
	if w.cfg.IdleEngine {
		w.checkDoubtHasLasted()
	}
	if w.cfg.Bandwidth > 0 {
		w.awaitCatchUp()
	}
	if w.cfg.limitsMemory() && w.memoryLimit.exceeded.Load() != nil {
		w.awaitReturns()
		w.checkDrops()
	}
	w.awaitReturns()
	w.awaitParity()
	if !w.failed() && !w.neverStuck && w.quarantineFollows(healedAt) {
		w.awaitReturns()
		w.awaitParity()
	}
}

// awaitReturns waits until no member is quarantined.
func (w *world) awaitReturns() {
	w.awaitAll(maxReturn, func() string {
		w.revive()
		if len(w.quarantined) > 0 {
			return "a member is quarantined" // awaitParity reports it
		}
		return ""
	})
}

// quarantineFollows waits until the health checks can no longer see the last fault, and reports whether they have
// quarantined a member. The cluster can converge before that.
func (w *world) quarantineFollows(healedAt time.Time) bool {
	w.awaitAll(quietFor, func() string {
		faultLeft := time.Until(healedAt)
		for _, n := range w.which((*node).running) { // these outlast healAll
			faultLeft = max(faultLeft, w.net.pauseLeft(n.name), n.stall())
		}
		if faultLeft > -w.quarantineWithin() {
			return "the health checks may still see a fault"
		}
		return ""
	})
	return len(w.quarantined) > 0
}

// awaitParity publishes one more batch of each engine, and waits until the cluster has converged on it.
func (w *world) awaitParity() {
	for _, e := range w.engines {
		e.random(w.rng)
		e.addMarkers()
		e.send()
	}
	problem := w.awaitAll(quietFor, func() string {
		w.revive()
		w.enrol()
		if problem := w.dismissGuests(); problem != "" {
			return problem
		}
		if problem := w.convergenceProblem(); problem != "" {
			return problem
		}
		return w.checkFinalResponses()
	})
	if problem != "" {
		w.fail("%v after all faults ended: %s", quietFor, problem)
		w.logf("streams:%s", w.streams())
		w.logf("logs:%s", w.logs())
	}
	w.asks.Wait()
	w.compareLog()
}

// revive starts the nodes that are down.
func (w *world) revive() {
	for _, n := range w.nodes {
		if n.process != nil && n.gone && !n.left {
			w.restart(n)
		}
	}
}

// enrol retries the registration of engines that are not registered.
func (w *world) enrol() {
	v := w.view()
	if v == nil || len(w.up()) == 0 {
		return
	}
	for _, e := range w.engines {
		if _, ok := incarnationIn(v, e.id); !ok && time.Since(e.enrolled) > 5*time.Second {
			e.enrolled = time.Now()
			w.register(e)
		}
	}
}

// convergenceProblem returns why the cluster has not converged, or "".
func (w *world) convergenceProblem() string {
	v := w.view()
	if v == nil {
		return "no node has a view"
	}
	if n := w.commandsInFlight.Load(); n > 0 {
		return fmt.Sprintf("%d commands are under way", n)
	}
	if s := w.layoutProblem(v); s != "" {
		return s
	}
	var problems []string
	for _, e := range w.engines {
		if s := w.streamProblem(v, e); s != "" {
			problems = append(problems, s)
		}
	}
	if s := w.disparity(v); s != "" {
		problems = append(problems, s)
	}
	return strings.Join(problems, "; ")
}

// layoutProblem returns why the members, the layout or the log have not converged, or "".
func (w *world) layoutProblem(v *state.View) string {
	var names []string
	for _, n := range w.nodes {
		if n.left {
			continue
		}
		if !n.up() {
			return fmt.Sprintf("%s is not up", n.name)
		}
		names = append(names, n.name)
	}
	slices.Sort(names)
	if got := memberNames(v); !slices.Equal(got, names) {
		return fmt.Sprintf("members are %v, running are %v", got, names)
	}
	for _, m := range v.Members {
		if m.Phase == state.Leaving {
			return fmt.Sprintf("%s is still leaving", m.Name)
		}
		if m.Stuck != "" {
			return fmt.Sprintf("%s is stuck: %s", m.Name, m.Stuck)
		}
		if !m.Quarantine.IsZero() {
			return fmt.Sprintf("%s is quarantined: %+v", m.Name, m.Quarantine)
		}
	}
	for _, n := range w.up() {
		if s := n.member.Search().Stats(); !s.LeaseHeld {
			return fmt.Sprintf("%s cannot prove that its map is current, it is %v old", n.name, s.MapAge)
		}
		if own := n.member.Node().View(); own.Index != v.Index {
			return fmt.Sprintf("%s has applied the log to %d, others to %d", n.name, own.Index, v.Index)
		}
	}
	if len(v.Jobs) > 0 {
		return fmt.Sprintf("layout changes go on: %+v", v.Jobs)
	}
	for p, owners := range v.Owners {
		for s := range shard.AllStripes.All() {
			if got, want := ownersOf(v, incarnation{stripe: s}, uint32(p)), min(w.cfg.Replicas, len(names)); len(got) != want {
				return fmt.Sprintf("stripe %d of partition %d has owners %v, want %d", s, p, got, want)
			}
		}
		if v.Striped(uint32(p)) && !w.cfg.Stripes {
			return fmt.Sprintf("partition %d is not hot and still striped: %v", p, owners)
		}
		for _, o := range owners {
			if !v.Ready(uint32(p), o.Name) {
				return fmt.Sprintf("partition %d: %s is not ready", p, o.Name)
			}
		}
	}
	if s := uneven(v); s != "" && !w.cfg.Stripes && !w.cfg.Pinned { // hot partitions are placed by load, not by number
		return s
	}
	if s := sharedMachine(v); s != "" {
		return s
	}
	for name, list := range v.ToPurge {
		if len(list) > 0 {
			return fmt.Sprintf("%s has not purged %v", name, list)
		}
	}
	return ""
}

// streamProblem returns why an engine's stream or the replicas of its slot are not up to date, or "".
func (w *world) streamProblem(v *state.View, e *engine) string {
	l, ok := incarnationIn(v, e.id)
	if !ok {
		return fmt.Sprintf("engine %s has no slot", e.id)
	}
	at, _ := w.ingestNodeOf(v, e)
	ingestNode := w.named(at)
	if ingestNode == nil {
		return fmt.Sprintf("engine %s is read by %q, which is not up", e.id, at)
	}
	if text := e.ingestProblem(ingestNode); text != "" {
		return fmt.Sprintf("engine %s, read by %s: %s", e.id, at, text)
	}
	for p := range v.Owners {
		for _, o := range ownersOf(v, l, uint32(p)) {
			for _, n := range w.up() {
				if n.name == o.Name && n.unreadable(v, l, uint32(p)) {
					return fmt.Sprintf("%s cannot read %v (engine %s) in partition %d", n.name, l, e.id, p)
				}
			}
		}
	}
	if g, _ := v.Catalog.GroupByID(l.group); e.hybrid() && !g.Traits.Hybrid {
		return fmt.Sprintf("the group of engine %s is not known to be hybrid", e.id)
	}
	if e.mark != nil {
		return fmt.Sprintf("the last batch of engine %s, %d, is not seen everywhere", e.id, e.seq-1)
	}
	return ""
}

// ingestProblem returns why the ingest node n is not up to date with the engine, or "".
func (e *engine) ingestProblem(n *node) string {
	r, _, err := n.member.Node().Ingest().RankStatus(e.id, 0)
	switch {
	case err != nil:
		return err.Error()
	case r.State != stream.Active:
		return fmt.Sprintf("its stream is %v (%s)", r.State, r.LastError)
	case r.HasSequence && r.Sequence != e.seq-1: // a node without a sequence has inherited all batches
		return fmt.Sprintf("batch %d is its last, not %d", r.Sequence, e.seq-1)
	}
	return ""
}

// replicaOf returns the node's claims for a slot and partition, by engine hash.
func (n *node) replicaOf(group, slot, p uint32) (map[uint64]model.Claim, error) {
	out := map[uint64]model.Claim{}
	err := n.index.Load().Dump(context.Background(), indexer.GroupID(group), indexer.PartitionID(p), indexer.Slot(slot), func(s indexer.Extent) error {
		if s.Anchor == indexer.LedgerAnchor {
			return nil
		}
		path := s.Path.All()
		for i, h := range s.Engines {
			path = append(path, s.Locals[i])
			out[h] = model.Claim{Engine: h, Path: slices.Clone(path), Tiers: uint8(s.Tiers) | out[h].Tiers}
		}
		return nil
	})
	return out, err
}

// disparity compares what every node holds with the model.
func (w *world) disparity(v *state.View) string {
	var wrong []string
	total := map[string]uint64{} // blocks that a node must hold, in all tiers
	for _, e := range w.engines {
		l, _ := incarnationIn(v, e.id)
		want := make([]map[uint64]model.Claim, w.cfg.Partitions)
		for p := range want {
			want[p] = map[uint64]model.Claim{}
		}
		for _, c := range e.claims() {
			p := w.layout.Partition(l.group, c.Path[0])
			want[p][c.Engine] = c
		}
		for p := range v.Owners {
			owners := ownersOf(v, l, uint32(p))
			for _, o := range owners {
				n := w.named(o.Name)
				total[o.Name] += covered(want[p])
				got, err := n.replicaOf(l.group, l.slot, uint32(p))
				if err != nil {
					return fmt.Sprintf("dump at %s: %v", n.name, err)
				}
				if d := difference(want[p], got); d != "" {
					wrong = append(wrong, fmt.Sprintf("copy of engine %s (slot %d) in partition %d at %s (of %v): %s", e.id, l.slot, p, n.name, owners, d))
				}
			}
		}
	}
	if len(wrong) > 0 {
		return strings.Join(wrong[:min(len(wrong), maxFailures)], "; ")
	}
	for _, n := range w.up() {
		holds := uint64(0)
		for _, h := range n.index.Load().Stats().Held {
			holds += h
		}
		for _, e := range w.engines {
			if l, _ := incarnationIn(v, e.id); e.countsCopies() || e.hybrid() {
				records, err := w.countRecords(v, n, l)
				if err != nil {
					return fmt.Sprintf("dump at %s: %v", n.name, err)
				}
				holds -= records
			}
		}
		if text := w.leftovers(v, n); holds != total[n.name] || text != "" {
			return fmt.Sprintf("%s holds %d blocks, of what it owns there are %d%s", n.name, holds, total[n.name], text)
		}
	}
	return ""
}

// covered counts the held positions of all tiers as an index does: once each, regardless of their names.
func covered(claims map[uint64]model.Claim) (n uint64) {
	tiers := map[uint64]uint8{} // no two blocks of the prompts have the same tokens
	for _, c := range claims {
		at := c.Path[len(c.Path)-1]
		n += uint64(bits.OnesCount8(c.Tiers &^ tiers[at]))
		tiers[at] |= c.Tiers
	}
	return n
}

// leftovers describes a node's blocks in partitions that it does not own and of ended incarnations.
func (w *world) leftovers(v *state.View, n *node) string {
	var b strings.Builder
	for _, e := range w.engines {
		l, _ := incarnationIn(v, e.id)
		for p := range w.cfg.Partitions {
			got, err := n.replicaOf(l.group, l.slot, p)
			if err != nil || len(got) == 0 || v.Ready(p, n.name) && v.Owned(p, n.name).Has(l.stripe) {
				continue
			}
			fmt.Fprintf(&b, "; %d blocks of engine %s in partition %d, owned by %v", len(got), e.id, p, v.Owners[p])
		}
	}
	// A slot that belongs to no engine is from an ended incarnation.
	for slot := range uint32(maxSlotSeen) {
		if slices.ContainsFunc(w.engines, func(e *engine) bool { l, _ := incarnationIn(v, e.id); return l.slot == slot }) {
			continue
		}
		for p := range w.cfg.Partitions {
			if got, err := n.replicaOf(w.group, slot, p); err == nil && len(got) > 0 {
				fmt.Fprintf(&b, "; %d blocks of slot %d, which no engine has, in partition %d", len(got), slot, p)
			}
		}
	}
	return b.String()
}

// maxSlotSeen is the number of slots that leftovers scans.
const maxSlotSeen = 64

func difference(want, got map[uint64]model.Claim) string {
	var out []string
	for h, c := range want {
		switch g, ok := got[h]; {
		case !ok:
			out = append(out, fmt.Sprintf("block %x at depth %d is missing", h, len(c.Path)))
		case g.Tiers != c.Tiers || !slices.Equal(g.Path, c.Path):
			out = append(out, fmt.Sprintf("block %x at depth %d in tiers %b is at depth %d in tiers %b", h, len(c.Path), c.Tiers, len(g.Path), g.Tiers))
		}
	}
	for h, g := range got {
		if _, ok := want[h]; !ok {
			out = append(out, fmt.Sprintf("block %x at depth %d is too much", h, len(g.Path)))
		}
	}
	slices.Sort(out)
	if len(out) > 4 {
		out = append(out[:4], fmt.Sprintf("and %d more", len(out)-4))
	}
	return strings.Join(out, "; ")
}

// checkFinalResponses queries every node for every prompt. A wrong score fails the run. A marked response
// is only returned as a problem, for a retry, because the leader may still be rebalancing streams.
func (w *world) checkFinalResponses() string {
	var states []held
	for _, e := range w.engines {
		states = append(states, e.state())
	}
	for _, n := range w.up() {
		for i, p := range w.prompts {
			a, err := n.ask(context.Background(), p)
			if err != nil {
				return fmt.Sprintf("%s does not answer: %v", n.name, err)
			}
			if a.Partial || a.Stale {
				return fmt.Sprintf("an answer of %s is partial %t, stale %t: %v", n.name, a.Partial, a.Stale, a.Missing)
			}
			for k, e := range w.engines {
				if a.usedTops && e.ackedAt(time.Now().Add(-topLifetime)) != e.acked() {
					return fmt.Sprintf("the tops of %s may be older than the last batch of engine %s", n.name, e.id)
				}
				if want, got := states[k][i].walk(e.hybrid()), a.walks[e.id]; got != want {
					w.fail("in the end %s answers %v blocks (device, host, disk) for prompt %d of engine %s, want %v", n.name, got, i, e.id, want)
				}
			}
		}
	}
	return ""
}

// streams formats each ingest node's stream status for a failure report.
func (w *world) streams() string {
	var b strings.Builder
	for _, n := range w.up() {
		for _, e := range w.engines {
			if r, s, err := n.member.Node().Ingest().RankStatus(e.id, 0); err == nil {
				fmt.Fprintf(&b, "\n    %s reads %s: %v %q, incarnation %d, slot %d, batch %d; %v; source %+v", n.name, e.id, r.State, r.LastError, r.Incarnation, r.Slot, r.Sequence, r.Warnings, s.Counters)
			}
		}
	}
	return b.String()
}

// logs formats each node's view of the members and their Raft roles for a failure report.
func (w *world) logs() string {
	var b strings.Builder
	for _, n := range w.nodes {
		if n.process == nil || !n.running() {
			fmt.Fprintf(&b, "\n    %s does not run", n.name)
			continue
		}
		fmt.Fprintf(&b, "\n    %s (%s), boot %d, up %t: ", n.name, n.serverID, n.boot, n.up())
		if !n.serves.Load() {
			fmt.Fprint(&b, "no member yet")
			continue
		}
		for _, m := range n.member.Control().Members() {
			fmt.Fprintf(&b, "%s (%s) boot %d %s %s %s; ", m.Name, m.ServerID, m.Boot, m.Condition, m.Role, m.Reason)
		}
	}
	return b.String()
}
