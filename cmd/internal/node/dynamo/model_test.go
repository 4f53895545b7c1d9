package dynamo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/kvcluster/kvcluster/cmd/internal/node/dynamo/registry"
	plane "github.com/kvcluster/kvcluster/transport/dynamo"
)

// The model runs the production announcer and switch against a discovery in memory. One tick is a round of pings and a step.

const modelGroup = "ns/backend"

type discovery = map[registry.Key]*registry.Record

// modelServer is one run of a query server.
type modelServer struct {
	id                                uint64
	shadow, loaded, stopping, running bool
	ready                             bool // its pod is; only where records do not move
	standing                          standing
	peers                             peers
	frozen                            bool
	isolated                          bool            // it reaches only discovery, and nothing reaches it
	cuts                              map[string]cut  // by the address that it cannot reach; the other direction works
	connected                         map[string]bool // the addresses to which it has an idle connection
}

// cut is what a firewall does to connections.
type cut string

const (
	refusing cut = "refuse"
	losing   cut = "lose"
)

func (s *modelServer) address() string { return fmt.Sprint("10.0.0.1:", s.id) }

func (s *modelServer) process() process { return process{address: s.address(), id: s.id} }

// hasWitness reports whether discovery lists another indexer that the query server has reached. Without one it
// cannot notice its isolation.
func (s *modelServer) hasWitness() bool {
	for who, p := range s.peers {
		if p.verified && who != s.process() {
			return true
		}
	}
	return false
}

// modelIndexer is one run of Dynamo's indexer.
type modelIndexer struct {
	id                       uint64
	running, refuses, frozen bool
}

func (x modelIndexer) address() string { return fmt.Sprint("10.0.0.2:", x.id) }
func (x modelIndexer) target() string  { return fmt.Sprintf("%s/%x/query", x.address(), x.id) }

type world struct {
	moves      bool
	records    discovery // its records are immutable
	lagging    discovery // the records before the last event
	down       bool      // discovery is
	servers    []modelServer
	indexers   []modelIndexer
	faulty     bool  // something has crashed or broken, so requests may have failed
	firewalled bool  // there has been a cut
	switched   bool  // a switch to kvcluster has begun
	harm       error // of a query server's write
	writes     int
	history    string
}

func (w *world) clone() *world {
	next := *w
	next.records = maps.Clone(w.records)
	next.servers = slices.Clone(w.servers)
	for i := range next.servers {
		s := &next.servers[i]
		s.cuts = maps.Clone(s.cuts)
		s.standing.evictions = maps.Clone(s.standing.evictions)
	}
	next.indexers = slices.Clone(w.indexers)
	return &next
}

func describeRecords(records discovery) string {
	var lines []string
	for key, r := range records {
		lines = append(lines, fmt.Sprint(key.Name, r.Transport.TCP, r.Note))
	}
	slices.Sort(lines)
	return fmt.Sprint(lines)
}

// fingerprint is equal for worlds that have the same future, apart from lagging ticks.
func (w *world) fingerprint() string {
	lines := []string{describeRecords(w.records)}
	for _, s := range w.servers {
		lines = append(lines, fmt.Sprint(s.id, s.shadow, s.loaded, s.stopping, s.running, s.ready, s.standing.choice, s.standing.announced))
		lines = append(lines, fmt.Sprint(s.id, s.frozen, s.isolated, s.cuts, s.connected))
		for who, p := range s.peers {
			lines = append(lines, fmt.Sprint(s.id, who, min(p.missed, deadPings), min(p.suspected, deadPings+1), p.verified, p.last, s.standing.evictions[who].reason))
		}
	}
	slices.Sort(lines)
	return fmt.Sprint(w.down, w.faulty, w.switched, w.firewalled, w.indexers, lines)
}

// fleetOf returns what the frontends and the query servers see.
func (w *world) fleetOf(records discovery) *fleet {
	f := newFleet()
	f.groups[modelGroup] = component{ranks: 1, prefilling: 1}
	for _, key := range slices.SortedFunc(maps.Keys(records), func(a, b registry.Key) int { return strings.Compare(a.Name, b.Name) }) {
		switch r := records[key]; {
		case r.Type == registry.Choice:
			f.choices[r.Namespace] = r
		case w.moves || r.Note.Holder == 0 || w.servers[r.Note.Holder-1].ready:
			f.addEndpoint(entry{key, r})
		}
	}
	return f
}

var errLost = errors.New("the packets are lost")

// query returns the result of a frontend's query to the process behind a record.
func (w *world) query(e entry) error {
	if e.ours() {
		switch s := w.servers[e.process().id-1]; {
		case !s.running:
			return errEnded
		case s.isolated:
			return errLost
		case s.frozen:
			return plane.ErrNoAcknowledgement
		}
		return nil
	}
	for _, x := range w.indexers {
		switch {
		case x.target() != e.Transport.TCP || !x.running:
		case x.frozen:
			return plane.ErrNoAcknowledgement
		case x.refuses:
			return errRefused
		default:
			return nil
		}
	}
	return errEnded
}

// ping returns what a query server finds behind a record, and whether it gets a connection.
func (w *world) ping(s *modelServer, e entry) (_ outcome, connects bool) {
	err := w.query(e)
	firewall := s.cuts[e.address()]
	refused := firewall == refusing || errors.Is(err, errEnded)
	switch {
	case e.address() == s.address():
		return answered, true
	case s.isolated, firewall == losing, errors.Is(err, errLost):
		return unreachable, false
	case refused && !s.connected[e.address()]:
		return closedPort, false
	case firewall == refusing:
		return unreachable, false
	case refused:
		return exited, false
	}
	var r pingResult
	r.set(err)
	return r.outcome, true
}

// works reports whether all requests succeed.
func (w *world) works() bool {
	records := w.fleetOf(w.records).indexers[modelGroup].records
	return len(records) > 0 && !slices.ContainsFunc(records, func(e entry) bool { return w.query(e) != nil })
}

// modelBackend is the discovery of a world, for one step of one process.
type modelBackend struct {
	registry.Backend
	*world
	id     uint64
	budget int // changes before the process is interrupted; negative = no limit
}

var errInterrupted = errors.New("interrupted")

func (b *modelBackend) Moves() bool { return b.moves }

func (b *modelBackend) Announce(_ context.Context, _ *registry.Table, own []*registry.Record, _ []registry.Key) error {
	if b.down {
		return errInterrupted
	}
	wanted := discovery{}
	for _, r := range own {
		wanted[registry.KeyOf(r)] = r
	}
	for key, r := range b.records {
		announced := r.InstanceID == b.id && (r.Endpoint == registry.PresenceEndpoint || !b.moves)
		if announced && wanted[key] == nil {
			b.write(key, nil)
		}
	}
	for key, r := range wanted {
		if old := b.records[key]; old == nil || *old != *r {
			b.write(key, r)
		}
	}
	return nil
}

func (b *modelBackend) Replace(_ context.Context, key registry.Key, old, next *registry.Record) error {
	switch {
	case b.down || b.budget == 0:
		return errInterrupted
	case b.moves && b.records[key] != old:
		return registry.ErrChanged
	case !b.moves && next != nil && next.Note.Spare: // Kubernetes stores no such note
		next = next.LeadingTo(next.Target(), registry.Note{})
	}
	b.budget--
	if b.id != 0 && b.servers[b.id-1].shadow && !b.switched {
		b.harm = errors.New("a shadow changes a record")
	}
	b.write(key, next)
	return nil
}

// write checks each single write for harm. Switches and stops are asked for, so checkStep covers those.
func (b *modelBackend) write(key registry.Key, next *registry.Record) {
	old := b.records[key]
	r := cmp.Or(old, next)
	isQueried := r != nil && r.Type == registry.Endpoint && r.Endpoint == plane.QueryEndpoint
	asked := b.id == 0 || slices.ContainsFunc(b.servers, func(s modelServer) bool { return s.stopping })
	if asked || !isQueried {
		b.world.write(key, next)
		return
	}
	s := &b.servers[b.id-1]
	worked := b.works()
	b.world.write(key, next)
	switch {
	case b.moves && next == nil && b.query(entry{key, old}) == nil:
		b.harm = errors.New("a query server cancels the open queries of a working indexer")
	case s.standing.shadow && next == nil: // the switch back has asked it to withdraw
	case s.isolated && !s.hasWitness():
	case worked && !b.works():
		b.harm = errors.New("a query server makes requests fail")
	}
}

func (w *world) write(key registry.Key, r *registry.Record) {
	w.writes++
	w.records[key] = r
	if r == nil {
		delete(w.records, key)
	}
}

var silentLog = slog.New(slog.DiscardHandler)

// tick lets a query server ping, and step on the given records.
func (w *world) tick(s *modelServer, seen discovery, budget int) {
	fleet := w.fleetOf(seen)
	known := peers{}
	connected := map[string]bool{}
	queried := !s.isolated && len(w.fleetOf(w.records).indexers[modelGroup].heldBy(s.id)) > 0
	for _, e := range fleet.indexers[modelGroup].all() {
		result, connects := w.ping(s, e)
		known[e.process()] = s.peers[e.process()].observe(result, nil, queried)
		connected[e.address()] = connects || s.connected[e.address()]
	}
	s.connected = connected
	s.peers = known
	q := &QueryServer{log: silentLog, id: s.id, backend: &modelBackend{world: w, id: s.id, budget: budget}}
	q.cfg = Config{Name: s.address(), Address: netip.MustParseAddrPort(s.address()), Shadow: s.shadow}
	q.faults.log = silentLog
	q.pinger.self = s.process()
	q.pinger.known.Store(&known)
	q.fleet.Store(fleet)
	q.loads.Store(&map[string]load{modelGroup: {complete: s.loaded}})
	s.ready = s.ready || s.standing.announced
	a := announcer{QueryServer: q, groups: map[string]*standing{modelGroup: &s.standing}, stopping: s.stopping}
	settled, _ := a.step(context.Background())
	// A real stop also waits for the drain time, in which its table catches up.
	current := maps.Equal(seen, w.records)
	if s.stopping && settled && current && !w.down && !s.standing.announced && !s.peers.undecided() {
		_ = q.backend.Announce(context.Background(), nil, nil, nil) // discovery is up
		s.running = false
	}
}

// round lets each query server tick, and reports whether any has written.
func (w *world) round() bool {
	before := w.writes
	for i := range w.servers {
		if w.servers[i].running && !w.servers[i].frozen {
			w.tick(&w.servers[i], maps.Clone(w.records), -1)
		}
	}
	return w.writes > before
}

func (w *world) startServer(shadow bool) {
	s := modelServer{id: uint64(1 + len(w.servers)), shadow: shadow, running: true, cuts: map[string]cut{}}
	s.standing.evictions = map[process]eviction{}
	w.servers = append(w.servers, s)
}

func (w *world) startIndexer(refuses bool) {
	x := modelIndexer{id: uint64(100 + len(w.indexers)), running: true, refuses: refuses}
	w.indexers = append(w.indexers, x)
	w.faulty = w.faulty || refuses
	r := &registry.Record{Type: registry.Endpoint, Namespace: "ns", Component: "backend", Endpoint: plane.QueryEndpoint, InstanceID: x.id}
	r.Transport.TCP = x.target()
	w.write(registry.KeyOf(r), r)
}

// expire removes the records of ended processes, as their leases or pods do.
func (w *world) expire() {
	for key, r := range w.records {
		if r.Type != registry.Choice && errors.Is(w.query(entry{key, r}), errEnded) {
			w.write(key, nil)
		}
	}
}

// runSwitch makes at most budget changes in each of some steps, if the checks pass.
func (w *world) runSwitch(back bool, steps, budget int) bool {
	x := w.fleetOf(w.records).indexers[modelGroup]
	probed := probes{}
	for _, e := range x.all() {
		probed[e.Transport.TCP] = w.query(e)
	}
	_, err := x.usableServers(probed, false)
	if back {
		_, err = x.usableTheirs(probed)
	}
	if err != nil {
		return false
	}
	w.switched = w.switched || !back
	s := switcher{Switch: Switch{Back: back}, backend: &modelBackend{world: w, budget: budget}}
	for range steps {
		_, _ = s.step(context.Background(), w.fleetOf(w.records), verdict{probes: map[string]probes{modelGroup: probed}}) // it may be interrupted
	}
	return true
}
