package dynamo

import (
	"slices"

	"github.com/kvcluster/kvcluster/cmd/internal/node/dynamo/registry"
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

// situation is all that decides who serves one routing group. Its methods are pure, so every query server and the
// switch command come to the same result.
type situation struct {
	indexers
	choice registry.Side // "" before the first switch
	health func(entry) health
	moves  bool // see registry.Backend
	forced bool // a switch prefers query servers that are still loading to Dynamo's indexer
}

// chosen returns the side of the last switch. Release 0.7 stored no choice, and only marked the records.
func (s situation) chosen() registry.Side {
	if s.choice == "" && s.switchedBack() {
		return registry.Dynamo
	}
	return s.choice
}

// preferences returns the indexers in tiers, best first. A query server that is loading has a tier, because low scores
// are better than errors. A shadow has one only while it still holds a record.
func (s situation) preferences() [][]entry {
	loaded := s.serversIn(registry.Loaded)
	loading := s.serversIn(registry.Loading)
	announced := filter(s.records, entry.theirs)
	theirs := distinct(slices.Concat(announced, s.displaced()))
	holdingShadows := filter(s.serversIn(registry.ShadowLoaded, registry.ShadowLoading), s.hasRecord)
	switch s.chosen() {
	case registry.KVCluster:
		loaded = s.serversIn(registry.Loaded, registry.ShadowLoaded)
		loading = s.serversIn(registry.Loading, registry.ShadowLoading)
		if s.forced || slices.ContainsFunc(loading, s.hasRecord) {
			return [][]entry{loaded, loading, theirs}
		}
		return [][]entry{loaded, theirs, loading}
	case registry.Dynamo:
		return [][]entry{theirs, loaded, loading, holdingShadows}
	}
	sharing := distinct(slices.Concat(
		filter(announced, func(e entry) bool { return !e.Note.Spare }),
		filter(s.displaced(), func(e entry) bool { return e.Note.Shared }),
	))
	return [][]entry{slices.Concat(loaded, sharing), theirs, loading, holdingShadows}
}

// elect returns the indexers that should receive the queries: the working ones of the best tier that has any.
func (s situation) elect() []entry {
	works := func(e entry) bool {
		return s.health(e) == healthy || s.health(e) == unverified && s.hasRecord(e)
	}
	// A doubtful heir is better than no record at all, because the doubt may be due to a firewall.
	lastResort := len(s.serversIn(registry.Stopping)) > 0
	inherits := func(h health) func(entry) bool {
		return func(e entry) bool {
			canGetRecord := e.ours() || s.hasFallback(e) || s.hasRecord(e)
			return lastResort && s.health(e) == h && canGetRecord
		}
	}
	tiers := s.preferences()
	for _, eligible := range []func(entry) bool{works, inherits(unverified), inherits(suspect), inherits(broken)} {
		for _, tier := range tiers {
			if elected := filter(tier, eligible); len(elected) > 0 {
				return elected
			}
		}
	}
	return nil
}

// reachable returns the situation without the query servers that cannot be given a record. Where records do not move,
// each announces its own, which counts once its pod is ready.
func (s situation) reachable() situation {
	if !s.moves {
		s.servers = filter(s.servers, func(e entry) bool { return s.hasRecord(e) || e.Note.State == registry.Stopping })
	}
	return s
}

// announces reports whether a query server should announce its record, where records do not move. It keeps the
// record until the frontends have another.
func (s situation) announces(id uint64) bool {
	self, present := s.server(id)
	if !present {
		return false
	}
	if includes(s.elect(), self) {
		return true
	}
	acting := s.reachable().elect()
	awaited := len(acting) > 0 && !slices.ContainsFunc(acting, s.hasRecord)
	return s.hasRecord(self) && (includes(acting, self) || awaited)
}
