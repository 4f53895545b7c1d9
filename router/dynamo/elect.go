package dynamo

import (
	"slices"

	"github.com/kvcluster/kvcluster/router/dynamo/registry"
)

// health is what one process knows about an indexer.
type health int

const (
	// unverified does not respond to this process, but may to the frontends. It keeps its records, and gets none.
	unverified health = iota
	healthy
	// suspect probably fails the frontends too. That is not proven, so taking its records must fail no query.
	suspect
	broken // it refuses a model
	dead   // its process has ended
	gone   // it has been dead for so long that its fallback record is deleted
)

// situation is all that decides who serves one routing group. Its methods are pure.
type situation struct {
	indexers
	choice registry.Side // "" before the first switch
	health func(entry) health
	moves  bool   // see registry.Backend
	forced bool   // query servers that are still loading come before Dynamo's indexer; their records pass that on
	self   uint64 // the query server that acts; 0 = a switch

	blind     bool // the nodes have had no rank's cache, so no traffic would show self a lock-out
	stopping  bool
	switching bool // a switch has just stored its choice, and will move the records next
	// bystander is set if self holds no record, or must give its own up. It cannot tell whether it is itself the one
	// that is cut off, so it takes every indexer that has a record for a working one.
	bystander bool
	// queried is set if self has just served a frontend. Without that, it takes no record from another indexer.
	queried bool
}

// preferences returns the indexers in tiers, best first. A query server that is loading has a tier, because low scores
// are better than errors. A shadow has none.
func (s situation) preferences() [][]entry {
	loaded := s.serversIn(registry.Loaded)
	loading := s.serversIn(registry.Loading)
	theirs := distinct(slices.Concat(filter(s.records, entry.theirs), s.displaced()))
	switch s.choice {
	case registry.KVCluster:
		loaded = s.serversIn(registry.Loaded, registry.ShadowLoaded)
		loading = s.serversIn(registry.Loading, registry.ShadowLoading)
		if s.forced {
			return [][]entry{loaded, loading, theirs}
		}
		return [][]entry{loaded, theirs, loading}
	case registry.Dynamo:
		return [][]entry{theirs, loaded, loading}
	}
	return [][]entry{slices.Concat(loaded, theirs), loading}
}

// rescuers returns who serves if this query server is loading, and no other can take the records of a failed indexer.
// It needs queries for that, and yields to Dynamo's indexer afterwards. If a query server only seems dead, that locks it out.
func (s situation) rescuers() []entry {
	self, present := s.server(s.self)
	standsBy := s.choice == registry.Dynamo && slices.ContainsFunc(s.records, entry.theirs)
	if !present || self.Note.State != registry.Loading || standsBy {
		return nil
	}
	loading := filter(s.serversIn(registry.Loading), func(e entry) bool { return s.health(e) == healthy })
	others := filter(s.records, func(e entry) bool { return !includes(loading, e) })
	ofPredecessor := func(e entry) bool { return e.address() == self.address() && !includes(s.servers, e) }
	mayServe := func(e entry) bool { return !s.fails(e) || s.blind && e.theirs() && s.health(e) == suspect }
	working := filter(others, func(e entry) bool { return mayServe(e) && !ofPredecessor(e) })
	if len(working) == len(others) || slices.ContainsFunc(working, entry.ours) {
		return nil
	}
	return slices.Concat(loading, distinct(working))
}

// elect returns the indexers that should receive the queries: the working ones of the best tier that has any.
func (s situation) elect() []entry {
	if rescuers := s.rescuers(); len(rescuers) > 0 {
		return rescuers
	}
	works := func(e entry) bool {
		return s.health(e) == healthy || s.hasRecord(e) && (s.bystander || s.health(e) == unverified)
	}
	// At a stop, a doubtful heir is better than no record at all, because the doubt may be due to a firewall.
	// A mere origin has no key, and may have ended long ago.
	inherits := func(e entry) bool { return s.stopping && !s.isDead(e) && e.key.Name != "" }
	tiers := s.preferences()
	for _, tier := range tiers {
		if elected := filter(tier, works); len(elected) > 0 {
			return elected
		}
	}
	if heirs := filter(slices.Concat(tiers...), inherits); len(heirs) > 0 {
		return []entry{slices.MinFunc(heirs, func(a, b entry) int { return int(s.health(a) - s.health(b)) })}
	}
	// A query server that is locked out is better than none.
	return filter(s.serversIn(registry.LockedOut), func(e entry) bool { return len(s.records) == 0 || inherits(e) })
}

// announces reports whether the query server should announce its record, where records do not move. It keeps the
// record until the frontends have another.
func (s situation) announces() bool {
	self, present := s.server(s.self)
	if !present || includes(s.elect(), self) {
		return present
	}
	p := s.planner()
	return s.hasRecord(self) && !p.abandons() && (p.isElected(self) || !slices.ContainsFunc(p.heirs, s.hasRecord))
}
