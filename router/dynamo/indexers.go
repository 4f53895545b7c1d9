package dynamo

import (
	"fmt"
	"slices"
	"strings"

	"github.com/kvcluster/kvcluster/router/dynamo/registry"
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
func (e entry) ours() bool {
	_, path, _ := strings.Cut(e.Transport.TCP, "/")
	return strings.HasPrefix(path, pathPrefix)
}

func (e entry) theirs() bool { return !e.ours() }

// original reports whether a record leads to the indexer of Dynamo that created it. That indexer keeps only this
// file from expiring.
func (e entry) original() bool {
	return strings.HasPrefix(e.Transport.TCP, fmt.Sprintf("%s/%x/", e.address(), e.InstanceID))
}

// process identifies one run of an indexer. The address alone would not, because sidecars and restarts share one.
type process struct {
	address string
	id      uint64 // of a query server
	path    string // of an indexer of Dynamo
}

func (e entry) process() process {
	address, path, _ := strings.Cut(e.Transport.TCP, "/")
	switch {
	case e.theirs():
		return process{address: address, path: path}
	case e.Endpoint == registry.PresenceEndpoint:
		return process{address: address, id: e.InstanceID}
	}
	return process{address: address, id: e.Note.Holder}
}

// includes reports whether one of the entries leads to the same process as e.
func includes(entries []entry, e entry) bool {
	who := e.process()
	return slices.ContainsFunc(entries, func(other entry) bool { return other.process() == who })
}

// distinct keeps one record of each process.
func distinct(entries []entry) (first []entry) {
	for _, e := range entries {
		if !includes(first, e) {
			first = append(first, e)
		}
	}
	return first
}

// handedTo returns the record as it is once it leads to a query server.
func (e entry) handedTo(server entry, forced bool) *registry.Record {
	return e.LeadingTo(server.Target(), registry.Note{Holder: server.InstanceID, Interim: !forced, Origin: e.Note.Origin})
}

func filter(entries []entry, keep func(entry) bool) (kept []entry) {
	for _, e := range entries {
		if keep(e) {
			kept = append(kept, e)
		}
	}
	return kept
}

// named returns the record under a key's name, or nil.
func named(entries []entry, key registry.Key) *registry.Record {
	if i := slices.IndexFunc(entries, func(e entry) bool { return e.key.Name == key.Name }); i >= 0 {
		return entries[i].Record
	}
	return nil
}

// indexers is what discovery says about the indexers of one routing group. Its methods are pure. The lists are
// sorted, so all processes plan the same changes.
type indexers struct {
	records   []entry // frontends query these in turn
	servers   []entry // the presence record of each query server
	fallbacks []entry // the indexers of Dynamo that have lost their records
	// conflict says why no query server may announce itself here; "" = none.
	conflict string
}

// all returns one record of each process.
func (x indexers) all() []entry {
	return distinct(slices.Concat(x.servers, x.records, x.fallbacks, x.displaced()))
}

func (x indexers) hasRecord(e entry) bool   { return includes(x.records, e) }
func (x indexers) hasFallback(e entry) bool { return includes(x.fallbacks, e) }

// leadingTo returns the records of the same process as e.
func (x indexers) leadingTo(e entry) []entry {
	return filter(x.records, func(other entry) bool { return other.process() == e.process() })
}

// heldBy returns the records of a query server.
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

// unusedID returns the first instance ID from id on that no record has.
func (x indexers) unusedID(id uint64) uint64 {
	for slices.ContainsFunc(x.records, func(e entry) bool { return e.InstanceID == id }) {
		id++
	}
	return id
}

// displaced returns the indexers of Dynamo that have lost a record to a query server, and may still run. Release 0.7
// stored no fallbacks, so the origins of the records count too.
func (x indexers) displaced() []entry {
	all := slices.Clone(x.fallbacks)
	for _, e := range x.records {
		if e.Note.Origin.TCP != "" {
			all = append(all, entry{Record: e.LeadingTo(e.Note.Origin, registry.Note{})})
		}
	}
	return filter(distinct(all), x.keepsAddress)
}

// keepsAddress reports whether no other indexer has taken the port of one of Dynamo's.
func (x indexers) keepsAddress(e entry) bool {
	return !slices.ContainsFunc(slices.Concat(x.servers, x.records), func(other entry) bool {
		return other.address() == e.address() && other.process() != e.process()
	})
}

// unrestored returns the fallbacks whose record is missing, or was redirected to another indexer.
func (x indexers) unrestored() []entry {
	return filter(x.fallbacks, func(e entry) bool {
		key, _ := e.Restored(e.key)
		inPlace := filter(x.records, func(r entry) bool { return r.original() || r.process() == e.process() })
		return named(inPlace, key) == nil && x.keepsAddress(e)
	})
}

// reach returns what the query server behind a record says about itself, or "".
func (x indexers) reach(e entry) registry.Reach {
	if server, present := x.server(e.Note.Holder); present {
		return server.Note.Reach
	}
	return ""
}
