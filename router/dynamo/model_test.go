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
	"time"

	"github.com/kvcluster/kvcluster/router/dynamo/registry"
	plane "github.com/kvcluster/kvcluster/transport/dynamo"
)

// The model runs the production announcer and switch against a discovery in memory. A round takes one second: the
// frontends query, and then each query server pings and steps.

const shop, mail = "shop/backend", "mail/backend"

var modelGroups = []string{shop, mail}

// frontends maps each frontend to its deployment.
var frontends = map[string]string{"f0": shop, "f1": shop, "f2": mail}

type discovery = map[registry.Key]*registry.Record

// symptom is what a sender sees of a failed path.
type symptom string

const (
	refusal symptom = "refusal" // of new connections
	reset   symptom = "reset"   // of open connections too
	silence symptom = "silence"
	swallow symptom = "swallow" // the connection is accepted, and no response comes
)

var symptoms = []symptom{refusal, reset, silence, swallow}

// path leads from one host to another.
type path struct{ from, to string }

// modelProcess is one run of a query server or of Dynamo's indexer.
type modelProcess struct {
	id              uint64
	host, address   string
	running, frozen bool

	group   string // of Dynamo's indexer
	refuses bool

	shadow, loaded, stopping bool
	ready                    bool // its pod is; only where records do not move
	blind                    bool // its nodes do not reach the workers
	groups                   map[string]*groupState
	peers                    peers
	connected                map[string]bool // the addresses to which it has an idle connection
	served                   totals
	queriedAt                map[string]time.Time // by group
}

func (p *modelProcess) target() string { return fmt.Sprintf("%s/%x/query", p.address, p.id) }

type world struct {
	moves    bool
	records  discovery // its records are immutable
	lagging  discovery // the records before the last event
	down     bool      // discovery is
	servers  []modelProcess
	indexers []modelProcess
	paths    map[path]symptom // those that have failed
	idle     map[string]bool  // by frontend
	traffic  totals           // the rounds in which the workers have finished requests
	now      time.Time
	faulty   bool  // a process or a path has failed, so requests may have
	forces   bool  // switches have --force
	switched bool  // a switch to kvcluster has begun
	harm     error // of a query server's write
	writes   int
	history  string
}

func newWorld(moves bool) *world {
	return &world{moves: moves, records: discovery{}, paths: map[path]symptom{}, idle: map[string]bool{}, traffic: totals{}, now: time.Unix(1e9, 0)}
}

func (w *world) clone() *world {
	next := *w
	next.records = maps.Clone(w.records)
	next.paths = maps.Clone(w.paths)
	next.idle = maps.Clone(w.idle)
	next.traffic = maps.Clone(w.traffic)
	next.indexers = slices.Clone(w.indexers)
	next.servers = slices.Clone(w.servers)
	for i := range next.servers {
		s := &next.servers[i]
		s.served = maps.Clone(s.served)
		s.queriedAt = maps.Clone(s.queriedAt)
		s.groups = maps.Clone(s.groups)
		for group, old := range s.groups {
			s.groups[group] = new(*old)
			s.groups[group].evictions = maps.Clone(old.evictions)
		}
	}
	return &next
}

func describeRecords(records discovery) string {
	var lines []string
	for key, r := range records {
		lines = append(lines, fmt.Sprintln(key.Name, r.Transport.TCP, r.Note.State, r.Note.Reach, r.Note.Side))
	}
	slices.Sort(lines)
	return strings.Join(lines, "")
}

// fleetOf returns what the frontends and the query servers see.
func (w *world) fleetOf(records discovery) *fleet {
	f := newFleet()
	for _, group := range modelGroups {
		f.groups[group] = component{ranks: 1, prefilling: 1}
	}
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

func (w *world) indexersOf(group string) indexers { return w.fleetOf(w.records).indexers[group] }

// behind returns the process that a record leads to.
func (w *world) behind(e entry) *modelProcess {
	if e.ours() {
		return &w.servers[e.process().id-1]
	}
	return &w.indexers[slices.IndexFunc(w.indexers, func(x modelProcess) bool { return x.address == e.address() })]
}

var errLost = errors.New("no response")

// query returns the result of a query from a host. The response needs a connection of its own.
func (w *world) query(from string, e entry) error {
	switch p := w.behind(e); {
	case w.paths[path{from, p.host}] == refusal, w.paths[path{from, p.host}] == reset, !p.running:
		return errEnded
	case w.paths[path{from, p.host}] != "", w.paths[path{p.host, from}] != "", p.frozen:
		return errLost
	case p.refuses:
		return errRefused
	}
	return nil
}

// ping adds what a query server finds behind a record, and reports whether it gets a connection.
func (w *world) ping(s *modelProcess, e entry) (_ peer, connects bool) {
	last := s.peers[e.process()]
	p := w.behind(e)
	way := w.paths[path{s.host, p.host}]
	ended := way == reset || way == "" && !p.running
	switch {
	case (ended || way == refusal) && !s.connected[p.address]:
		return last.observe(suspect, errEnded), false
	case ended:
		return last.observe(dead, errEnded), false
	case way != "" || p.frozen, e.theirs() && w.paths[path{p.host, s.host}] != "":
		return last.observe(unverified, errLost), way == "" || way == swallow
	case p.refuses:
		return last.observe(broken, errRefused), true
	}
	last.served = maps.Clone(p.served)
	return last.observe(healthy, nil), true
}

// succeeding returns the frontends whose requests all succeed.
func (w *world) succeeding() (names []string) {
	fleet := w.fleetOf(w.records)
	for name, group := range frontends {
		records := fleet.indexers[group].records
		if len(records) > 0 && !slices.ContainsFunc(records, func(e entry) bool { return w.query(name, e) != nil }) {
			names = append(names, name)
		}
	}
	return names
}

// sendQueries lets each busy frontend query every record, several times.
func (w *world) sendQueries() {
	fleet := w.fleetOf(w.records)
	busy := map[string]bool{}
	for name, group := range frontends {
		for _, e := range fleet.indexers[group].records {
			p := w.behind(e)
			err := w.query(name, e)
			busy[group] = busy[group] || !w.idle[name] && err == nil
			// A query server cannot tell a response that is swallowed from one that arrives.
			swallowed := errors.Is(err, errLost) && !p.frozen && w.paths[path{name, p.host}] == "" && w.paths[path{p.host, name}] == swallow
			if e.ours() && !w.idle[name] && (err == nil || swallowed) {
				p.served[group] += starveQueries
				p.queriedAt[group] = w.now
			}
		}
	}
	for group := range busy {
		if busy[group] {
			w.traffic[group]++
		}
	}
}

// modelBackend is the discovery of a world, for one step of one process.
type modelBackend struct {
	registry.Backend
	*world
	server *modelProcess // nil = a switch
	seen   discovery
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
		announced := r.InstanceID == b.server.id && (r.Endpoint == registry.PresenceEndpoint || !b.moves)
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
	}
	b.budget--
	if b.server != nil && b.server.shadow && !b.switched {
		b.harm = errors.New("a shadow changes a record")
	}
	b.write(key, next)
	return nil
}

// write checks the property at each single write: if a frontend's requests succeed, no write that was not asked for
// makes them fail. Switches and stops are asked for, so checkStep covers those.
func (b *modelBackend) write(key registry.Key, next *registry.Record) {
	old := entry{key, b.records[key]}
	r := entry{key, cmp.Or(old.Record, next)}
	if r.Record == nil || b.server == nil || r.Type != registry.Endpoint || r.Endpoint != plane.QueryEndpoint {
		b.world.write(key, next)
		return
	}
	s := b.server
	before := b.indexersOf(r.group())
	seen := b.fleetOf(b.seen)
	succeeded := b.succeeding()
	b.world.write(key, next)

	// These are the exceptions of the manual. checkRepair bounds the first.
	announces := next != nil && next.Note.Holder == s.id && len(seen.indexers[r.group()].heldBy(s.id)) == 0
	restores := next != nil && (entry{key, next}).original()
	takes := old.Record != nil && old.Note.Holder != s.id
	standsBy := seen.choice(r.group()) == registry.Dynamo && slices.ContainsFunc(seen.indexers[r.group()].records, entry.theirs)
	stillSucceeding := b.succeeding()
	fails := slices.ContainsFunc(succeeded, func(name string) bool { return !slices.Contains(stillSucceeding, name) })
	lagged := !slices.EqualFunc(before.records, seen.indexers[r.group()].records, func(a, b entry) bool { return a.Record == b.Record })
	switch {
	case announces && standsBy && (b.moves || !s.groups[r.group()].recalled):
		b.harm = errors.New("a standby announces itself beside Dynamo's indexer")
	case announces && takes && len(seen.indexers[r.group()].leadingTo(old)) == 1:
		b.harm = errors.New("a query server announces itself with the only record of another")
	case announces, restores:
	case takes && b.now.Sub(s.queriedAt[r.group()]) > time.Second:
		b.harm = errors.New("a query server takes a record although no frontend of that deployment queries it")
	case b.moves && takes && next == nil && b.query(s.host, old) == nil:
		b.harm = errors.New("a query server cancels the open queries of an indexer that responds to it")
	case s.stopping, s.groups[r.group()].shadow, s.groups[r.group()].recalled:
	case fails && !lagged:
		b.harm = errors.New("a query server makes requests fail")
	case len(b.indexersOf(r.group()).records) == 0 && len(before.records) > 0 && !lagged:
		b.harm = errors.New("a query server removes the last record")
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
func (w *world) tick(s *modelProcess, seen discovery, budget int) {
	fleet := w.fleetOf(seen)
	known := peers{}
	connected := map[string]bool{}
	for _, e := range distinct(slices.Concat(fleet.indexers[shop].all(), fleet.indexers[mail].all())) {
		if e.address() != s.address {
			p, connects := w.ping(s, e)
			known[e.process()] = p
			connected[e.address()] = connects || s.connected[e.address()]
		}
	}
	s.connected = connected
	s.peers = known
	q := &QueryServer{log: silentLog, id: s.id, backend: &modelBackend{world: w, server: s, seen: seen, budget: budget}}
	q.cfg = Config{Name: s.host, Address: netip.MustParseAddrPort(s.address), Shadow: s.shadow}
	q.faults.log = silentLog
	q.pinger.address = s.address
	q.pinger.known.Store(&known)
	q.fleet.Store(fleet)
	polled := load{active: 1, complete: s.loaded, measured: w.now.Add(-time.Second / 2)}
	traffic := w.traffic
	if s.blind {
		polled.active = 0
		traffic = nil
	}
	q.loads.Store(&map[string]load{shop: polled, mail: polled})
	holds := false
	for _, group := range modelGroups {
		q.arrivals.of(group).Store(s.served[group])
		q.finished.of(group).Store(traffic[group])
	}
	a := announcer{QueryServer: q, groups: s.groups, stopping: s.stopping}
	settled, _ := a.step(context.Background(), w.now)
	for _, state := range s.groups {
		holds = holds || state.announced
	}
	s.ready = s.ready || holds
	// A real stop also waits for the drain time, in which its table catches up.
	if s.stopping && settled && maps.Equal(seen, w.records) && !w.down && !holds {
		_ = q.backend.Announce(context.Background(), nil, nil, nil) // discovery is up
		s.running = false
	}
}

// round reports whether a query server has written.
func (w *world) round() bool {
	before := w.writes
	w.now = w.now.Add(time.Second)
	w.sendQueries()
	for i := range w.servers {
		if w.servers[i].running && !w.servers[i].frozen {
			w.tick(&w.servers[i], maps.Clone(w.records), -1)
		}
	}
	return w.writes > before
}

func (w *world) startServer(shadow bool) {
	n := len(w.servers)
	w.servers = append(w.servers, modelProcess{
		id:        uint64(n + 1),
		host:      fmt.Sprint("s", n),
		address:   fmt.Sprint("10.0.0.1:", n+1),
		running:   true,
		shadow:    shadow,
		groups:    map[string]*groupState{},
		served:    totals{},
		queriedAt: map[string]time.Time{},
	})
}

func (w *world) startIndexer(group string, refuses bool) {
	n := len(w.indexers)
	x := modelProcess{id: uint64(100 + n), host: fmt.Sprint("d", n), address: fmt.Sprint("10.0.0.2:", n+1), group: group, running: true, refuses: refuses}
	w.indexers = append(w.indexers, x)
	w.faulty = w.faulty || refuses
	namespace, component, _ := strings.Cut(group, "/")
	r := &registry.Record{Type: registry.Endpoint, Namespace: namespace, Component: component, Endpoint: plane.QueryEndpoint, InstanceID: x.id}
	r.Transport.TCP = x.target()
	w.write(registry.KeyOf(r), r)
}

// expire removes the records of ended processes, as their leases or pods do.
func (w *world) expire() {
	for key, r := range w.records {
		if r.Type != registry.Choice && !w.behind(entry{key, r}).running {
			w.write(key, nil)
		}
	}
}

// runSwitch makes at most budget changes to the shop in each of some steps, if the checks pass. It reaches all hosts.
func (w *world) runSwitch(back bool, steps, budget int) bool {
	x := w.indexersOf(shop)
	probed := probes{}
	for _, e := range x.all() {
		probed[e.Transport.TCP] = w.query("switch", e)
	}
	_, err := x.usableServers(probed, w.forces)
	if back {
		_, err = x.usableTheirs(probed)
	}
	if err != nil {
		return false
	}
	w.switched = w.switched || !back
	s := switcher{Switch: Switch{Back: back, Force: w.forces}, backend: &modelBackend{world: w, budget: budget}}
	for range steps {
		_, _ = s.step(context.Background(), w.fleetOf(w.records), verdict{probes: map[string]probes{shop: probed}}) // it may be interrupted
	}
	return true
}
