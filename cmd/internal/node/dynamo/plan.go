package dynamo

import (
	"context"
	"errors"
	"slices"

	"github.com/kvcluster/kvcluster/cmd/internal/node/dynamo/registry"
	"github.com/kvcluster/kvcluster/router/api"
	plane "github.com/kvcluster/kvcluster/transport/dynamo"
)

// maxHeld keeps a fallback that restarts in a loop from adding a record each time.
const maxHeld = 8

// change replaces one record; nil = none.
type change struct {
	key       registry.Key
	old, next *registry.Record
}

func removal(e entry) change { return change{key: e.key, old: e.Record} }

// readOnly is the writer of a shadow. It has no access to discovery.
type readOnly struct{}

var errReadOnly = errors.New("a shadow changes no record")

func (readOnly) Replace(context.Context, registry.Key, *registry.Record, *registry.Record) error {
	return errReadOnly
}

// apply stops at the first failure, because each change relies on the earlier ones.
func apply(ctx context.Context, writer registry.Writer, changes []change) error {
	for _, c := range changes {
		if err := writer.Replace(ctx, c.key, c.old, c.next); err != nil {
			return err
		}
	}
	return nil
}

// planner collects the changes of one plan.
type planner struct {
	situation
	elected []entry
	// heirs are the elected that get the records of all others.
	heirs []entry
	held  map[process]int // the records of each elected indexer, once the changes so far are made
}

// plan returns the changes that leave records only with the elected indexers, and one at least with each. self is the
// query server that will make them, or 0. Every prefix of a plan is safe, so several processes may work on it at once.
func (s situation) plan(self uint64) []change {
	p := planner{situation: s, elected: s.reachable().elect(), held: map[process]int{}}
	p.heirs = filter(p.elected, func(e entry) bool { return s.health(e) == healthy })
	if len(p.heirs) == 0 {
		p.heirs = p.elected
	}
	for _, e := range filter(s.records, p.isElected) {
		p.held[e.process()]++
	}
	restorations := p.restore()
	var moves []change
	for _, e := range s.records {
		restored := slices.ContainsFunc(restorations, func(c change) bool { return c.old == e.Record })
		if !restored && !p.isElected(e) {
			moves = append(moves, p.dismiss(e)...)
		}
	}
	// A dead query server's presence goes last. Its records would look orphaned meanwhile, and be kept for good.
	return slices.Concat(
		removals(filter(s.fallbacks, s.isGone)),
		p.storeFallbacks(),
		restorations,
		p.acquire(self),
		moves,
		removals(filter(s.servers, s.isDead)),
	)
}

func (s situation) isDead(e entry) bool { return s.health(e) == dead || s.health(e) == gone }

// isGone reports whether no copy of an indexer's record is kept. A query server before release 1.0 takes the copy of a
// dead indexer for a sign that it is alive, and would return the queries to it.
func (s situation) isGone(e entry) bool {
	earlierRelease := func(server entry) bool { return server.Note.Reach == "" }
	return s.health(e) == gone || s.health(e) == dead && slices.ContainsFunc(s.servers, earlierRelease)
}

// fails reports whether an indexer's health is a reason to take its records.
func (s situation) fails(e entry) bool { return s.health(e) != healthy && s.health(e) != unverified }

func (p *planner) isElected(e entry) bool { return includes(p.elected, e) }

func removals(entries []entry) (changes []change) {
	for _, e := range entries {
		changes = append(changes, removal(e))
	}
	return changes
}

// storeFallbacks copies the record of each indexer of Dynamo that is about to lose it, because Dynamo writes it only once.
func (p *planner) storeFallbacks() (changes []change) {
	if len(p.elected) == 0 {
		return nil
	}
	theirs := filter(p.records, entry.theirs)
	for _, e := range distinct(slices.Concat(filter(theirs, entry.original), theirs)) {
		if p.isElected(e) || p.isGone(e) || p.hasFallback(e) {
			continue
		}
		key, fallback := registry.NewFallback(e.key, e.Record)
		fallback.Note.Shared = p.chosen() == "" && !e.Note.Spare
		// The place of a redirected record belongs to the indexer that created it.
		if old := named(filter(p.fallbacks, not(p.isGone)), key); old == nil || e.original() || !p.moves {
			changes = append(changes, change{key, old, fallback})
		}
	}
	return changes
}

// restore gives each elected indexer of Dynamo its own record back.
func (p *planner) restore() (changes []change) {
	for _, e := range filter(p.unrestored(), p.isElected) {
		note := p.noteForTheirs()
		if e.Note.Shared && p.chosen() == "" {
			note = registry.Note{}
		}
		key, record := e.Restored(e.key, note)
		if named(filter(p.records, p.isDead), key) == nil { // otherwise that record is removed first
			changes = append(changes, change{key, named(p.records, key), record})
			p.held[e.process()]++
		}
	}
	return changes
}

// noteForTheirs tells the query servers of release 0.8 whether they may take a record of Dynamo's indexer.
func (p *planner) noteForTheirs() registry.Note {
	if p.chosen() == registry.Dynamo {
		return registry.Note{Chosen: true}
	}
	return registry.Note{Spare: true}
}

// dismiss takes a record from an indexer that is not elected. Only a removal makes the frontends cancel the record's
// open queries. A dead indexer's record is therefore removed, and that of one that may be alive is redirected.
func (p *planner) dismiss(e entry) []change {
	remove := []change{removal(e)}
	switch {
	case e.theirs() && len(p.elected) == 0:
		return nil
	case p.isDead(e):
		return remove
	case p.health(e) == suspect && !slices.ContainsFunc(p.elected, not(p.fails)):
		return nil
	case e.ours() && e.Note.Holder == 0: // release 0.6 manages its own, and restores it
		if p.health(e) == suspect {
			return remove
		}
		return nil
	case !p.moves:
		withdrawsItself := e.ours() && !p.fails(e)
		if withdrawsItself || len(p.held) == 0 {
			return nil
		}
		return remove
	case len(p.heirs) == 0:
		return remove
	}
	heir := slices.MinFunc(p.heirs, func(a, b entry) int { return p.held[a.process()] - p.held[b.process()] })
	if e.theirs() && p.health(e) != suspect && p.held[heir.process()] >= maxHeld {
		return remove
	}
	p.held[heir.process()]++
	if heir.theirs() {
		return []change{{e.key, e.Record, e.LeadingTo(heir.Target(), p.noteForTheirs())}}
	}
	return []change{{e.key, e.Record, e.handedTo(heir)}}
}

// acquire lets an elected query server take a record that another indexer can spare, or else create its first.
// Restarts therefore add no records, and the servers' numbers of records differ by one at most.
func (p *planner) acquire(id uint64) []change {
	self, present := p.server(id)
	if !present || !p.moves || !p.isElected(self) {
		return nil
	}
	own := p.held[self.process()]
	for _, e := range filter(p.records, p.isElected) {
		if e.Note.Spare || e.ours() && len(p.heldBy(e.Note.Holder)) > own+1 {
			return []change{{e.key, e.Record, e.handedTo(self)}}
		}
	}
	if own > 0 {
		return nil
	}
	first := self.handedTo(self)
	first.Endpoint = plane.QueryEndpoint
	first.InstanceID = p.unusedID(id)
	return []change{{key: registry.KeyOf(first), next: first}}
}

func choiceChange(fleet *fleet, group string, side registry.Side) change {
	deployment := api.DeploymentOf(group)
	key, choice := registry.NewChoice(deployment, side)
	return change{key, fleet.choices[deployment], choice}
}

// evictedBy returns the indexers that lose their records in a plan because they do not work.
func (s situation) evictedBy(changes []change) (evicted []entry) {
	for _, c := range changes {
		e := entry{c.key, c.old}
		if c.old != nil && c.old.Type == registry.Endpoint && s.fails(e) {
			evicted = append(evicted, e)
		}
	}
	return evicted
}
