package plan

import (
	"cmp"
	"maps"
	"slices"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// aborts ends jobs whose target is dead or leaves, and those that would wait for the
// return of somebody (see awaited). What a dead target got is closed anyway by the time it
// is back, and the job would keep others from being filled.
func (p *planner) aborts() (out []state.Command) {
	for _, j := range p.View.Jobs {
		if p.hopeless(j) {
			out = append(out, state.Command{Abort: &j.ID})
		}
	}
	return out
}

func (p *planner) hopeless(j state.Job) bool {
	if drops(j) {
		for node := range j.Waiting {
			if p.awaited(node) {
				return true
			}
		}
	}
	return slices.ContainsFunc(j.Moves, func(m state.Move) bool {
		to, ok := p.View.Member(m.To)
		return m.To != "" && (!ok || to.Phase != state.Active || p.health(m.To) != Alive)
	})
}

func drops(j state.Job) bool {
	return slices.ContainsFunc(j.Moves, func(m state.Move) bool { return m.Drop != "" })
}

// awaited reports whether a node is dead, may come back, and has sources that nobody
// else can read. Nothing is dropped meanwhile: it may be the only copy from which that
// node could continue them.
func (p *planner) awaited(node string) bool {
	if p.health(node) != Dead {
		return false
	}
	for id, a := range p.View.Assignments {
		if a.Node != node {
			continue
		}
		if s, ok := p.View.Catalog.Source(id); ok && catalog.Binds(s.Endpoint) {
			return true
		}
	}
	return false
}

// excuses keeps jobs from waiting for a dead node that has only sources that nobody
// else can read.
func (p *planner) excuses() (out []state.Command) {
	for _, j := range p.View.Jobs {
		for _, node := range slices.Sorted(maps.Keys(j.Waiting)) {
			if p.health(node) != Alive && !p.reads(node) && !p.hopeless(j) {
				out = append(out, state.Command{Excuse: &state.Excuse{Job: j.ID, Node: node}})
			}
		}
	}
	return out
}

// moves plans copies, the most urgent first: owners that restarted are filled again
// where they are, then partitions with too few complete owners alive get new copies,
// then hot partitions are striped, then copies move for zones and balance. There is one job for each target,
// so that the death of one costs the others nothing, and one for its copies that replace
// others, so that an abort of those costs the rest nothing.
func (p *planner) moves() (out []state.Command) {
	p.keep = slices.ContainsFunc(p.View.Members, func(m state.Member) bool { return p.awaited(m.Name) })
	m := moveList{room: p.MaxMoves, busy: map[uint32]shard.StripeSet{}, jobs: map[jobKey][]state.Move{}}
	for _, j := range p.View.Jobs {
		if !p.hopeless(j) { // those have been aborted when the moves of this plan begin
			m.room -= len(j.Moves)
		}
		for _, move := range j.Moves {
			m.busy[move.Partition] |= move.Stripes()
		}
	}
	p.refills(&m)
	// Copies that only improve the balance move when nothing else is under way, and all that
	// belong to one step begin together. So each step starts from what the one before has led
	// to: by that, planning comes to rest.
	fixed := p.Hold || p.keep || len(p.View.Jobs) > 0 || len(m.jobs) > 0
	if !fixed {
		if out = p.restripe(); len(out) > 0 {
			return out
		}
	}
	if wanted, err := p.placement(fixed, p.MaxMoves); err == nil {
		p.approachAll(&m, wanted)
	}
	keys := slices.SortedFunc(maps.Keys(m.jobs), func(a, b jobKey) int {
		return cmp.Or(cmp.Compare(a.drops, b.drops), cmp.Compare(a.to, b.to))
	})
	for _, k := range keys {
		out = append(out, state.Command{Begin: &state.Begin{Moves: m.jobs[k]}})
	}
	return out
}

type moveList struct {
	room int
	busy map[uint32]shard.StripeSet // by partition: stripes that are part of a change already
	jobs map[jobKey][]state.Move
}

type jobKey struct {
	to    string
	drops int // 1 = copies that replace others
}

func (l *moveList) add(m state.Move) {
	if l.busy[m.Partition]&m.Stripes() != 0 {
		return
	}
	k := jobKey{to: m.To}
	if m.Drop != "" {
		k.drops = 1
	}
	if !joinMove(l.jobs[k], m) {
		if l.room <= 0 {
			return
		}
		l.jobs[k] = append(l.jobs[k], m)
		l.room--
	}
	l.busy[m.Partition] |= m.Stripes()
}

// joinMove adds m's stripes to a move that is otherwise equal, and reports whether there is one.
func joinMove(moves []state.Move, m state.Move) bool {
	i := slices.IndexFunc(moves, func(o state.Move) bool { return o.Partition == m.Partition && o.To == m.To && o.Drop == m.Drop })
	if i >= 0 {
		moves[i].Except &= m.Except
	}
	return i >= 0
}

func (p *planner) refills(l *moveList) {
	for part, owners := range p.View.Owners {
		for _, o := range owners {
			m, ok := p.View.Member(o.Name)
			if ok && o.Boot != m.Boot && m.Phase == state.Active && p.health(o.Name) == Alive {
				l.add(state.Move{Partition: uint32(part), To: o.Name, Except: o.Except})
			}
		}
	}
}

// approachAll goes through the units, those with the fewest complete owners alive
// first. On hold, and while nothing may be dropped, it leaves out those that have enough.
func (p *planner) approachAll(l *moveList, wanted shard.Placement) {
	order := make([]uint32, len(wanted.Owners))
	ready := make([]int, len(wanted.Owners))
	for part := range order {
		order[part] = uint32(part)
		for _, name := range p.units[part].owners {
			if p.serves(p.units[part].partition, name) {
				ready[part]++
			}
		}
	}
	slices.SortStableFunc(order, func(a, b uint32) int { return cmp.Compare(ready[a], ready[b]) })
	for _, part := range order {
		if (p.Hold || p.keep) && ready[part] > 0 && ready[part] >= len(wanted.Owners[part]) {
			continue
		}
		p.approach(p.units[part], wanted.Owners[part], l)
	}
}

// serves reports whether a member's copy of a partition can be read.
func (p *planner) serves(part uint32, name string) bool {
	return p.health(name) == Alive && p.View.Ready(part, name)
}

// placement is where copies should be, on members that stay and are not gone, once the
// present jobs are done: after the next step of at most maxMoves, or in the end (0). Fixed
// keeps those that only improve the balance where they are.
func (p *planner) placement(fixed bool, maxMoves int) (shard.Placement, error) {
	now := p.owners()
	for _, j := range p.View.Jobs {
		if p.hopeless(j) {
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
	return shard.Place(shard.PlaceConfig{
		Partitions: uint32(len(p.units)), Replicas: p.View.Cluster.Replicas, Weights: p.unitWeights(), Pinned: p.pinned(),
		Light: p.light(), Fixed: fixed, MaxMoves: maxMoves,
	}, p.members(), &now)
}

// approach plans the next copy of a unit: a wanted owner that is missing replaces
// one that is not wanted, one that cannot be read first. Once all wanted owners are
// alive and complete, the others are dropped.
func (p *planner) approach(u unit, wanted []string, l *moveList) {
	part := u.partition
	surplus := slices.DeleteFunc(slices.Clone(u.owners), func(name string) bool { return slices.Contains(wanted, name) })
	slices.SortStableFunc(surplus, func(a, b string) int { return cmp.Compare(p.worth(part, a), p.worth(part, b)) })
	complete := true
	for _, w := range wanted {
		if slices.Contains(u.owners, w) {
			complete = complete && p.serves(part, w)
			continue
		}
		complete = false
		restarted := p.View.Owned(part, w) != 0 && !p.View.Ready(part, w) // its own stripes come first
		if p.health(w) != Alive || restarted {
			continue
		}
		m := state.Move{Partition: part, To: w, Except: ^u.stripes}
		if len(surplus) > 0 && !p.keep {
			m.Drop = surplus[0]
		}
		l.add(m)
		return
	}
	if complete && len(surplus) > 0 && !p.keep {
		l.add(state.Move{Partition: part, Drop: surplus[0], Except: ^u.stripes})
	}
}

// worth orders owners that are not wanted: gone ones are dropped first, then those that
// cannot be read.
func (p *planner) worth(part uint32, name string) int {
	switch {
	case p.health(name) == Gone:
		return 0
	case !p.serves(part, name):
		return 1
	}
	return 2
}
