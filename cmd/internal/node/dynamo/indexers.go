package dynamo

import (
	"slices"
	"strings"

	"github.com/kvcluster/kvcluster/cmd/internal/node/dynamo/registry"
)

// pathPrefix begins the path of kvcluster's records, and the routing group follows it. A request names its
// component only by that path.
const pathPrefix = "kvcluster/"

// entry is an endpoint record and its place.
type entry struct {
	key registry.Key
	*registry.Record
}

func (e entry) group() string { return e.Namespace + "/" + e.Component }

func (e entry) address() string {
	address, _, _ := strings.Cut(e.Transport.TCP, "/")
	return address
}

// ours reports whether the record leads to a query server.
func (e entry) ours() bool   { return strings.HasPrefix(e.Transport.TCP, e.address()+"/"+pathPrefix) }
func (e entry) theirs() bool { return !e.ours() }

// process identifies an indexer for pings. One of the other kind may take its port while its records linger.
type process struct {
	address string
	ours    bool
}

func (e entry) process() process { return process{e.address(), e.ours()} }

// handedTo returns the record as it is once it leads to the process behind another record.
func (e entry) handedTo(heir entry) *registry.Record {
	if heir.theirs() {
		return e.LeadingTo(heir.Target(), registry.Note{Spare: true})
	}
	note := registry.Note{Holder: heir.InstanceID, Origin: e.Note.Origin}
	if e.theirs() {
		note.Origin = e.Target()
	}
	return e.LeadingTo(heir.Target(), note)
}

func filter(entries []entry, keep func(entry) bool) []entry {
	return slices.DeleteFunc(slices.Clone(entries), func(e entry) bool { return !keep(e) })
}

// named returns the record under a key's name, or nil.
func named(entries []entry, key registry.Key) *registry.Record {
	if i := slices.IndexFunc(entries, func(e entry) bool { return e.key.Name == key.Name }); i >= 0 {
		return entries[i].Record
	}
	return nil
}

// sameTarget reports whether two records lead to one process.
func (e entry) sameTarget(other entry) bool { return e.Target() == other.Target() }

// distinct keeps one record of each process.
func distinct(entries []entry) (first []entry) {
	for _, e := range entries {
		if !slices.ContainsFunc(first, e.sameTarget) {
			first = append(first, e)
		}
	}
	return first
}

// indexers is what discovery says about the indexers of one routing group. Its methods are pure. The lists are
// sorted, so a process whose view lags repeats its last change, which then has no effect.
type indexers struct {
	records   []entry // frontends query these in turn
	servers   []entry // the presence record of each query server
	fallbacks []entry // the indexers of Dynamo whose records a switch has taken
	// conflict says why no query server may announce itself here; "" = none.
	conflict string
}

// heldBy returns the records of a query server. Its address would not tell, because sidecars share one.
func (x indexers) heldBy(id uint64) []entry {
	return filter(x.records, func(e entry) bool { return e.Note.Holder == id })
}

func (x indexers) server(id uint64) (entry, bool) {
	if i := slices.IndexFunc(x.servers, func(e entry) bool { return e.InstanceID == id }); i >= 0 {
		return x.servers[i], true
	}
	return entry{}, false
}

func (x indexers) serversIn(states ...registry.State) []entry {
	return filter(x.servers, func(e entry) bool { return slices.Contains(states, e.Note.State) })
}

// orphaned reports whether a record has outlived the query server that held it.
func (x indexers) orphaned(e entry) bool {
	_, present := x.server(e.Note.Holder)
	return e.Note.Holder != 0 && !present
}

// switchedBack reports whether the switch command has given the group to Dynamo's indexer.
func (x indexers) switchedBack() bool {
	return slices.ContainsFunc(x.records, func(e entry) bool { return e.Note.Chosen })
}

// admits reports whether a query server may take on queries. One that is loading may only if the frontends have
// nothing better, because low scores are better than errors.
func (x indexers) admits(state registry.State) bool {
	better := func(e entry) bool {
		holder, ok := x.server(e.Note.Holder)
		return e.Note.Holder == 0 || ok && holder.Note.State != registry.Loading
	}
	if x.switchedBack() {
		return false
	}
	return state == registry.Loaded || state == registry.Loading && !slices.ContainsFunc(x.records, better)
}

// surplus returns a record that a query server should take over. Restarts therefore add no records, and the
// servers' numbers of records differ by one at most.
func (x indexers) surplus(id uint64) (entry, bool) {
	own := len(x.heldBy(id))
	for _, e := range x.records {
		uneven := e.Note.Holder != 0 && len(x.heldBy(e.Note.Holder)) > own+1
		if e.Note.Spare || x.orphaned(e) || uneven {
			return e, true
		}
	}
	return entry{}, false
}

// unusedID returns the first instance ID from id on that no record has.
func (x indexers) unusedID(id uint64) uint64 {
	for slices.ContainsFunc(x.records, func(e entry) bool { return e.InstanceID == id }) {
		id++
	}
	return id
}

// heirs returns the processes that should get the records of a query server that stops.
func (x indexers) heirs(alive func(entry) bool) []entry {
	for _, candidates := range [][]entry{x.serversIn(registry.Loaded), filter(x.records, entry.theirs), x.displaced(), x.serversIn(registry.Loading)} {
		if candidates = filter(candidates, alive); len(candidates) > 0 {
			return candidates
		}
	}
	return nil
}
