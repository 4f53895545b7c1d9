package dynamo

import (
	"context"
	"slices"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/dynamo/registry"
	plane "github.com/kvcluster/kvcluster/transport/dynamo"
)

// maxHeld keeps a fallback that restarts in a loop from adding a record each time.
const maxHeld = 8

// change replaces one record; nil = none.
type change struct {
	key       registry.Key
	old, next *registry.Record
}

// apply stops at the first failure, because each change relies on the earlier ones.
func apply(ctx context.Context, backend registry.Backend, changes []change) error {
	for _, c := range changes {
		if err := backend.Replace(ctx, c.key, c.old, c.next); err != nil {
			return err
		}
	}
	return nil
}

// planner collects the changes of one plan.
type planner struct {
	situation
	elected []entry
	heirs   []entry         // the elected to which this process may hand its own records, or a switch any
	held    map[process]int // the records of each elected indexer, once the changes so far are made
	// takers are the elected that get the records of other indexers. A query server takes them only for itself.
	takers []entry
}

func (s situation) planner() *planner {
	p := &planner{situation: s, held: map[process]int{}}
	if !s.moves { // a query server cannot be given a record; its own counts once its pod is ready
		s.servers = filter(s.servers, s.hasRecord)
	}
	p.elected = s.elect()
	for _, e := range filter(s.records, p.isElected) {
		p.held[e.process()]++
	}
	// Unless it must give them up, a query server keeps its records until another has shown that frontends reach it.
	urgent := s.self == 0 || s.stopping || s.bystander
	p.heirs = filter(p.elected, func(e entry) bool {
		return s.health(e) == healthy && (urgent || e.theirs() || e.Note.Reach != registry.Unconfirmed)
	})
	if len(p.heirs) == 0 && urgent {
		p.heirs = p.elected
	}
	if s.self == 0 {
		p.takers = p.heirs
	} else if self, present := s.server(s.self); present && s.queried && p.held[self.process()] > 0 {
		p.takers = []entry{self}
	}
	return p
}

// plan returns the changes towards records only with the elected indexers, and one at least with each. Every prefix of
// a plan is safe, so several processes may work on it at once.
func (s situation) plan() []change {
	p := s.planner()
	restorations := p.restore()
	var moves []change
	for _, e := range s.records {
		restored := slices.ContainsFunc(restorations, func(c change) bool { return c.old == e.Record })
		if !restored && !p.isElected(e) {
			moves = append(moves, p.dismiss(e)...)
		}
	}
	return slices.Concat(removals(filter(s.fallbacks, s.isGone)), p.storeFallbacks(), restorations, p.acquire(), moves)
}

func (s situation) isDead(e entry) bool { return s.health(e) == dead || s.health(e) == gone }

// isGone reports whether the copy of an indexer's record must be deleted. One with a lease expires.
func (s situation) isGone(e entry) bool { return s.health(e) == gone && e.Target().Lease == 0 }

// fails reports whether an indexer's health is a reason to take its records.
func (s situation) fails(e entry) bool { return s.health(e) != healthy && s.health(e) != unverified }

func (p *planner) isElected(e entry) bool { return includes(p.elected, e) }

// abandons reports whether the query server stops without an heir. No other removes its last record.
func (p *planner) abandons() bool { return p.stopping && len(p.elected) == 0 }

func removals(entries []entry) (changes []change) {
	for _, e := range entries {
		changes = append(changes, change{key: e.key, old: e.Record})
	}
	return changes
}

// storeFallbacks copies the record of each indexer of Dynamo that is about to lose it, because Dynamo writes it only once.
func (p *planner) storeFallbacks() (changes []change) {
	if len(p.takers) == 0 {
		return nil
	}
	theirs := filter(p.records, entry.theirs)
	for _, e := range distinct(slices.Concat(filter(theirs, entry.original), theirs)) {
		if p.isElected(e) || p.isGone(e) || p.hasFallback(e) {
			continue
		}
		key, fallback := registry.NewFallback(e.key, e.Record)
		// The place of a redirected record belongs to the indexer that created it.
		if old := named(filter(p.fallbacks, func(f entry) bool { return !p.isGone(f) }), key); old == nil || e.original() || !p.moves {
			changes = append(changes, change{key, old, fallback})
		}
	}
	return changes
}

// restore gives each elected indexer of Dynamo its own record back.
func (p *planner) restore() (changes []change) {
	for _, e := range filter(p.unrestored(), p.isElected) {
		key, record := e.Restored(e.key)
		changes = append(changes, change{key, named(p.records, key), record})
		p.held[e.process()]++
	}
	return changes
}

// dismiss takes a record from an indexer that is not elected. Only a removal makes the frontends cancel the record's
// open queries. A dead indexer's record is therefore removed, and that of one that may be alive is redirected.
func (p *planner) dismiss(e entry) []change {
	remove := removals([]entry{e})
	own := p.self != 0 && e.Note.Holder == p.self
	heirs := p.takers
	if own {
		heirs = p.heirs
	}
	switch {
	case !p.moves && e.ours() && !p.fails(e): // it withdraws the record itself
		return nil
	case own && p.abandons():
		return remove
	case len(heirs) == 0, !p.moves && len(p.held) == 0:
		return nil
	case p.isDead(e), !p.moves:
		return remove
	}
	heir := slices.MinFunc(heirs, func(a, b entry) int { return p.held[a.process()] - p.held[b.process()] })
	if e.theirs() && p.health(e) != suspect && p.held[heir.process()] >= maxHeld {
		return remove
	}
	p.held[heir.process()]++
	if heir.theirs() {
		return []change{{e.key, e.Record, e.LeadingTo(heir.Target(), registry.Note{})}}
	}
	return []change{{e.key, e.Record, e.handedTo(heir, p.forced)}}
}

// acquire announces an elected query server. It reuses a record that leads to its address, or that another indexer can
// spare, so restarts add no records. Once it is queried, the servers' numbers of records differ by one at most.
func (p *planner) acquire() []change {
	self, present := p.server(p.self)
	if !present || !p.moves || !p.isElected(self) {
		return nil
	}
	own := p.held[self.process()]
	for _, e := range p.records {
		inherited := e.address() == self.address() && !p.isElected(e)
		movable := !e.original()
		surplus := movable && len(p.leadingTo(e)) > own+1
		balances := p.queried && p.isElected(e) && (surplus || movable && e.theirs())
		if own == 0 && (inherited || surplus) || balances {
			return []change{{e.key, e.Record, e.handedTo(self, p.forced)}}
		}
	}
	handedOneSoon := p.switching && len(p.records) > 0 && !slices.ContainsFunc(p.records, entry.ours)
	if own > 0 || handedOneSoon {
		return nil
	}
	first := self.handedTo(self, p.forced)
	first.Endpoint = plane.QueryEndpoint
	first.InstanceID = p.unusedID(p.self)
	return []change{{key: registry.KeyOf(first), next: first}}
}

func choiceChange(fleet *fleet, group string, side registry.Side) change {
	deployment := api.DeploymentOf(group)
	key, choice := registry.NewChoice(deployment, side)
	return change{key, fleet.choices[deployment], choice}
}
