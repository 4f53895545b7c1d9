package plan

import (
	"cmp"
	"maps"
	"slices"

	"github.com/kvcluster/kvcluster/cluster/internal/roster"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard"
)

// aborts cancels the jobs that shouldAbort selects. A dead target's new replicas would be out of sync when it
// returns anyway, and its job would block resyncs to other nodes.
func (p *planner) aborts() (out []state.Command) {
	for _, j := range p.View.Jobs {
		if p.shouldAbort(j) {
			out = append(out, state.Command{Abort: &j.ID})
		}
	}
	return out
}

// shouldAbort reports whether a job has a target that may get no replicas, or would drop a replica
// while it waits for a node for which mayReturnWithBoundSources is true.
func (p *planner) shouldAbort(j state.Job) bool {
	if drops(j) {
		for node := range j.Waiting {
			if p.mayReturnWithBoundSources(node) {
				return true
			}
		}
	}
	return slices.ContainsFunc(j.Moves, func(m state.Move) bool {
		return m.To != "" && !p.getsReplicas(m.To)
	})
}

func drops(j state.Job) bool {
	return slices.ContainsFunc(j.Moves, func(m state.Move) bool { return m.Drop != "" })
}

// mayReturnWithBoundSources reports whether a node is dead within its grace period and has sources that no other
// node can ingest (catalog.Binds). No replica is dropped during that time, because it may be the only one from
// which that node could continue them.
func (p *planner) mayReturnWithBoundSources(node string) bool {
	if p.alive(node) || p.is(node, roster.Gone) {
		return false
	}
	return p.View.Workload(node).Pushed > 0
}

// excuses stops jobs from waiting for a dead node that has no movable sources.
func (p *planner) excuses() (out []state.Command) {
	for _, j := range p.View.Jobs {
		for _, node := range slices.Sorted(maps.Keys(j.Waiting)) {
			if !p.alive(node) && !p.ingestsMovableSource(node) && !p.shouldAbort(j) {
				out = append(out, state.Command{Excuse: &state.Excuse{Job: j.ID, Node: node}})
			}
		}
	}
	return out
}

// moves plans jobs in order of urgency: resync restarted owners in place, relieve members that lack memory, add replicas to partitions with too
// few ready live owners, stripe hot partitions, and finally move replicas for zones and balance.
//
// Except for striping, each target has its own jobs, so its death does not abort the work for other targets.
// Moves that drop a replica are in a separate job from those that only add one, because they may be aborted alone.
func (p *planner) moves() (out []state.Command) {
	p.noDrops = slices.ContainsFunc(p.View.Members, p.preventsDrops)
	m := moveList{budget: p.MaxMoves, busy: map[uint32]shard.StripeSet{}, jobs: map[jobKey][]state.Move{}}
	for _, j := range p.View.Jobs {
		if !p.shouldAbort(j) { // aborted jobs do not count: their Abort precedes this plan's moves
			m.budget -= len(j.Moves)
		}
		for _, move := range j.Moves {
			m.busy[move.Partition] |= move.Stripes()
		}
	}
	p.resyncRestarted(&m)
	p.resyncFromDraining(&m)
	evacuating := p.lightenSidelined(&m)
	if p.memory.headroom != nil && !p.noDrops {
		p.vacateReplicas(&m)
	}
	// Moves that only improve the balance wait until nothing else is in progress, and all moves of a step begin
	// together. Each step therefore starts from the result of the previous one, which makes planning converge.
	fixed := p.Hold || p.noDrops || len(p.View.Jobs) > 0 || len(m.jobs) > 0
	if !fixed {
		if out = p.restripe(); len(out) > 0 {
			return out
		}
	}
	if !p.Streams.Relieving && !evacuating || p.someUnserved() { // a placement takes CPU, and the leader may be the full node
		if wanted, err := p.placement(fixed, p.MaxMoves); err == nil {
			p.approachAll(&m, wanted)
		}
	}
	keys := slices.SortedFunc(maps.Keys(m.jobs), func(a, b jobKey) int {
		return cmp.Or(cmp.Compare(a.drops, b.drops), cmp.Compare(a.to, b.to))
	})
	for _, k := range keys {
		out = append(out, state.Command{Begin: &state.Begin{Moves: m.jobs[k]}})
	}
	return out
}

// moveList collects the moves of one plan into jobs.
type moveList struct {
	budget int                        // number of moves that may still be added
	busy   map[uint32]shard.StripeSet // by partition: stripes that a running or planned job changes
	jobs   map[jobKey][]state.Move    // the planned jobs
}

type jobKey struct {
	to    string
	drops int // 1 = the moves drop a replica
}

func (l *moveList) add(m state.Move) (added bool) {
	if l.busy[m.Partition]&m.Stripes() != 0 {
		return false
	}
	k := jobKey{to: m.To}
	if m.Drop != "" {
		k.drops = 1
	}
	if !joinMove(l.jobs[k], m) {
		if l.budget <= 0 {
			return false
		}
		l.jobs[k] = append(l.jobs[k], m)
		l.budget--
	}
	l.busy[m.Partition] |= m.Stripes()
	return true
}

// addMove plans a new replica of a unit, which replaces that of drop unless drop is "".
func (p *planner) addMove(l *moveList, u unit, drop, to string) {
	if l.add(state.Move{Partition: u.partition, To: to, Drop: drop, Except: ^u.stripes}) {
		p.memory.move(p.size(u), drop, to)
	}
}

// mayReceive reports whether a member can become an owner of a unit now. After a restart, its own stripes of the
// partition must be resynced first.
func (p *planner) mayReceive(u unit, name string) bool {
	return !p.awaitsSize(u) && p.mayOwn(u, name)
}

// mayOwn is mayReceive for a move that cannot wait for the unit's size.
func (p *planner) mayOwn(u unit, name string) bool {
	restarted := p.View.Owned(u.partition, name) != 0 && !p.View.Ready(u.partition, name)
	return p.getsReplicas(name) && !restarted && !slices.Contains(u.owners, name)
}

// awaitsSize reports whether no ready owner has shown a unit's whole size, although one still may be measured. The unit
// looks too small until then, so it could overfill its target (rule R4).
func (p *planner) awaitsSize(u unit) bool {
	if p.memory.headroom == nil {
		return false
	}
	awaited := false
	for _, name := range u.owners {
		if !p.View.Ready(u.partition, name) {
			continue
		}
		if p.memory.headroom.showsSizes(name) {
			return false
		}
		awaited = awaited || !p.memory.headroom.Knows(name) && !p.is(name, roster.Gone)
	}
	return awaited
}

// joinMove adds m's stripes to a move that is otherwise equal, and reports whether there is one.
func joinMove(moves []state.Move, m state.Move) bool {
	i := slices.IndexFunc(moves, func(o state.Move) bool { return o.Partition == m.Partition && o.To == m.To && o.Drop == m.Drop })
	if i >= 0 {
		moves[i].Except &= m.Except
	}
	return i >= 0
}

// resyncRestarted plans an in-place resync for every live, active owner that has restarted.
func (p *planner) resyncRestarted(l *moveList) {
	for part, owners := range p.View.Owners {
		for _, o := range owners {
			if m, _ := p.View.Member(o.Name); o.Boot != m.Boot && p.getsReplicas(o.Name) {
				l.add(state.Move{Partition: uint32(part), To: o.Name, Except: o.Except})
			}
		}
	}
}

// approachAll plans the next move of each unit, starting with those that have the fewest ready live owners.
// Under Hold or noDrops, it skips units that have enough of them. One is enough while a member is being relieved.
func (p *planner) approachAll(l *moveList, wanted shard.Placement) {
	order := make([]uint32, len(wanted.Owners))
	ready := make([]int, len(wanted.Owners))
	for part := range order {
		order[part] = uint32(part)
		for _, name := range p.units[part].owners {
			if p.serves(p.units[part].partition, name) && p.Rights[name].Replicas != roster.LosesLast {
				ready[part]++
			}
		}
	}
	slices.SortStableFunc(order, func(a, b uint32) int { return cmp.Compare(ready[a], ready[b]) })
	replicas := min(p.View.Cluster.Replicas, len(p.members()))
	for _, part := range order {
		if (p.Hold || p.noDrops) && ready[part] > 0 && (p.Streams.Relieving || ready[part] >= len(wanted.Owners[part])) {
			continue
		}
		if p.onlyInSnapshots(p.units[part]) {
			continue
		}
		p.approach(p.units[part], wanted.Owners[part], replicas, l)
	}
}

// someUnserved reports whether some unit has no owner that serves it.
func (p *planner) someUnserved() bool {
	return slices.ContainsFunc(p.units, func(u unit) bool { return !p.served(u) })
}

// serves reports whether a member is alive and its replica of a partition is ready.
func (p *planner) serves(part uint32, name string) bool {
	return p.alive(name) && p.View.Ready(part, name)
}

// placement returns the wanted owners of the units among the active members that are not Gone. It assumes that
// the running jobs commit. The result is the next step of at most maxMoves, or the final placement for 0.
// If fixed is set, no replica moves only for zones or balance.
func (p *planner) placement(fixed bool, maxMoves int) (shard.Placement, error) {
	now, members := p.ownersAfterJobs(), p.members()
	cfg := shard.PlaceConfig{
		Partitions: uint32(len(p.units)), Replicas: p.View.Cluster.Replicas, Weights: p.unitWeights(), Pinned: p.pinned(),
		Light: p.light(), Fixed: fixed, MaxMoves: maxMoves,
	}
	if p.memory.headroom != nil {
		cfg.Headroom = map[string]shard.Headroom{}
		for _, m := range members {
			cfg.Headroom[m.Name] = shard.Headroom{Repair: p.memory.free(m.Name, repairUtilization), Balance: p.memory.free(m.Name, balanceUtilization)}
		}
		for _, u := range p.units {
			cfg.Sizes = append(cfg.Sizes, p.size(u).replicas)
		}
	}
	return shard.Place(cfg, members, &now)
}

func (p *planner) ownersAfterJobs() shard.Placement {
	now := p.owners()
	for _, j := range p.View.Jobs {
		if p.shouldAbort(j) {
			continue
		}
		for _, m := range j.Moves {
			for i, u := range p.units {
				if u.partition != m.Partition || u.stripes&m.Stripes() == 0 {
					continue
				}
				now.Owners[i] = slices.DeleteFunc(now.Owners[i], func(o string) bool { return o == m.Drop || o == m.To })
				if m.To != "" {
					now.Owners[i] = append(now.Owners[i], m.To)
				}
			}
		}
	}
	return now
}

// approach plans a unit's next move toward the wanted owners. A missing wanted owner replaces a surplus one,
// preferably one that is unreadable. Once all wanted owners are alive and ready, a surplus owner is dropped.
func (p *planner) approach(u unit, wanted []string, replicas int, l *moveList) {
	part := u.partition
	surplus := slices.DeleteFunc(slices.Clone(u.owners), func(name string) bool { return slices.Contains(wanted, name) })
	slices.SortStableFunc(surplus, func(a, b string) int { return cmp.Compare(p.keepPriority(part, a), p.keepPriority(part, b)) })
	complete := len(wanted) > 0
	for _, w := range wanted {
		if slices.Contains(u.owners, w) {
			complete = complete && p.serves(part, w)
			continue
		}
		complete = false
		if !p.mayReceive(u, w) {
			continue
		}
		drop := ""
		if len(surplus) > 0 && !p.noDrops {
			drop = surplus[0]
		}
		p.addMove(l, u, drop, w)
		return
	}
	if len(wanted) < replicas && p.memory.headroom != nil {
		// An owner that returns may be the only one with headroom. One that leaves waits only for a measurement.
		surplus = slices.DeleteFunc(surplus, func(name string) bool { return !p.is(name, roster.Leaving) || p.anyReceiver(p.awaitsMeasurement) })
	}
	if complete && len(surplus) > 0 && !p.noDrops {
		l.add(state.Move{Partition: part, Drop: surplus[0], Except: ^u.stripes})
	}
}

func (p *planner) anyReceiver(is func(member string) bool) bool {
	return slices.ContainsFunc(p.View.Members, func(m state.Member) bool { return p.getsReplicas(m.Name) && is(m.Name) })
}

func (p *planner) awaitsMeasurement(member string) bool { return p.Headroom.Awaits(member, p.View) }

// keepPriority ranks surplus owners, and the lowest is dropped first: Gone owners, then other unreadable ones.
func (p *planner) keepPriority(part uint32, name string) int {
	switch {
	case p.is(name, roster.Gone):
		return 0
	case !p.serves(part, name) || p.is(name, roster.Quarantined):
		return 1
	}
	return 2
}
