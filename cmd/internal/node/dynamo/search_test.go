package dynamo

import (
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/cmd/internal/node/dynamo/registry"
)

var (
	searchDepth = testtier.System.SizeFlag("depth", 1, 2, "the number of events whose orders TestEveryOrder searches")
	histories   = flag.Uint64("histories", 50, "the number of seeds of TestLongHistories")
)

// repairRounds bounds the rounds of pings until failures end. They take 1.5 s, or 2.5 s if the first two time out.
const repairRounds = deadPings + 4

// event is one thing that can happen in a world. It reports false if it cannot happen now.
type event struct {
	name   string
	happen func(*world) bool
}

// when returns an event that happens under a condition.
func when(name string, possible func(*world) bool, happen func(*world)) event {
	return event{name, func(w *world) bool {
		if !possible(w) {
			return false
		}
		happen(w)
		return true
	}}
}

func (w *world) settle() {
	for range repairRounds {
		w.round()
	}
}

func allEvents() []event {
	always := func(*world) bool { return true }
	up := func(w *world) bool { return !w.down }
	hasRoom := func(w *world) bool { return len(w.servers) < 4 }
	events := []event{
		when("settle", always, (*world).settle),
		when("start", hasRoom, func(w *world) { w.startServer(false) }),
		when("shadow", hasRoom, func(w *world) { w.startServer(true) }),
		when("dynamo", up, func(w *world) { w.startIndexer(false) }),
		when("dynamo-refusing", up, func(w *world) { w.startIndexer(true) }),
		when("outage", always, func(w *world) { w.down = !w.down }),
		when("heal", (*world).disturbed, (*world).heal),
		when("expire", up, (*world).expire),
	}
	// A switch to an isolated query server fails requests until it is undone, which the model leaves out.
	maySwitch := func(w *world) bool { return !w.down && !w.hasIsolated() }
	for _, side := range []string{"over", "back"} {
		events = append(events,
			event{side, func(w *world) bool { return maySwitch(w) && w.runSwitch(side == "back", 4, -1) }},
			event{side + "-interrupted", func(w *world) bool { return maySwitch(w) && w.runSwitch(side == "back", 1, 1) }})
	}
	for i := range 3 {
		runs := func(w *world) bool { return i < len(w.indexers) && w.indexers[i].running }
		events = append(events, when(fmt.Sprint("kill-dynamo", i), runs, func(w *world) {
			w.indexers[i].running = false
			w.faulty = true
		}))
		events = append(events, when(fmt.Sprint("freeze-dynamo", i), runs, func(w *world) {
			w.indexers[i].frozen = true
			w.faulty = true
		}))
	}
	for i := range 4 {
		runs := func(w *world) bool { return i < len(w.servers) && w.servers[i].running && !w.servers[i].frozen }
		add := func(name string, happen func(*world, *modelServer)) {
			events = append(events, when(fmt.Sprint(name, i), runs, func(w *world) { happen(w, &w.servers[i]) }))
		}
		add("load", func(_ *world, s *modelServer) { s.loaded = true })
		add("stop", func(_ *world, s *modelServer) { s.stopping = true })
		add("tick", func(w *world, s *modelServer) { w.tick(s, w.clone().records, -1) })
		add("one-change", func(w *world, s *modelServer) { w.tick(s, w.clone().records, 1) })
		add("lagging-tick", func(w *world, s *modelServer) { w.tick(s, w.lagging, -1) })
		add("crash", func(w *world, s *modelServer) {
			s.running = false
			w.faulty = true
		})
		add("freeze", func(w *world, s *modelServer) {
			s.frozen = true
			w.faulty = true
		})
		events = append(events, networkEvents(i)...)
	}
	return events
}

// networkEvents returns the faults of one query server's network. Only the isolation of one that serves fails a request.
func networkEvents(i int) []event {
	runs := func(w *world) bool { return i < len(w.servers) && w.servers[i].running }
	standsBy := func(w *world) bool {
		idle := runs(w) && w.servers[i].standing.choice == registry.Dynamo && !w.servers[i].standing.announced
		return idle && w.cast().choice == registry.Dynamo && !w.faulty && len(w.fleetOf(w.records).indexers[modelGroup].heldBy(w.servers[i].id)) == 0
	}
	// A suspicion rests on a frontend's earlier query, so an isolation between that query and the write goes unnoticed.
	suspects := func(p peer) bool { return p.health() == suspect }
	servesInAPair := func(w *world) bool {
		if !runs(w) || slices.ContainsFunc(slices.Collect(maps.Values(w.servers[i].peers)), suspects) {
			return false
		}
		x := w.fleetOf(w.records).indexers[modelGroup]
		return len(w.servers) == 2 && len(x.heldBy(1)) > 0 && len(x.heldBy(2)) > 0
	}
	events := []event{
		when(fmt.Sprint("isolate", i), standsBy, func(w *world) { w.servers[i].isolated = true }),
		when(fmt.Sprint("isolate-serving", i), servesInAPair, func(w *world) {
			w.servers[i].isolated = true
			w.faulty = true
		}),
	}
	for _, kind := range []cut{refusing, losing} {
		for j := range 2 {
			hasServer := func(w *world) bool { return runs(w) && j != i && j < len(w.servers) }
			hasIndexer := func(w *world) bool { return runs(w) && j < len(w.indexers) }
			events = append(events,
				when(fmt.Sprintf("%s%d-%d", kind, i, j), hasServer, func(w *world) { w.cutOff(i, w.servers[j].address(), kind) }),
				when(fmt.Sprintf("%s%d-dynamo%d", kind, i, j), hasIndexer, func(w *world) { w.cutOff(i, w.indexers[j].address(), kind) }))
		}
	}
	return events
}

func (w *world) cutOff(server int, address string, kind cut) {
	w.servers[server].cuts[address] = kind
	w.firewalled = true
}

// heal ends all cuts and freezes.
func (w *world) heal() {
	for i := range w.servers {
		s := &w.servers[i]
		clear(s.cuts)
		s.isolated = false
		s.frozen = false
	}
	for i := range w.indexers {
		w.indexers[i].frozen = false
	}
}

func (w *world) hasIsolated() bool {
	return slices.ContainsFunc(w.servers, func(s modelServer) bool { return s.isolated })
}

// disturbed reports whether there is anything to heal.
func (w *world) disturbed() bool {
	return slices.ContainsFunc(w.servers, func(s modelServer) bool { return s.frozen || s.isolated || len(s.cuts) > 0 }) ||
		slices.ContainsFunc(w.indexers, func(x modelIndexer) bool { return x.frozen })
}

// after returns nil if the event cannot happen.
func (w *world) after(e event) *world {
	next := w.clone()
	if !e.happen(next) {
		return nil
	}
	next.history += " " + e.name
	next.lagging = w.records
	if slices.Contains([]string{"settle", "expire", "over", "back"}, e.name) { // these take seconds
		next.lagging = next.clone().records
	}
	return next
}

// cast says which processes run and stay.
type cast struct {
	choice                  registry.Side
	server, loaded          bool // of kvcluster, without the shadows
	handsOver               bool // a query server that is no shadow stops
	workingIndexer, stopper bool
}

func (w *world) cast() (c cast) {
	c.choice = w.fleetOf(w.records).choice(modelGroup)
	for _, s := range w.servers {
		switch {
		case !s.running:
		case s.stopping:
			c.stopper = true
			c.handsOver = c.handsOver || !s.shadow || c.choice == registry.KVCluster
		case s.shadow && c.choice != registry.KVCluster:
		default:
			c.server = true
			c.loaded = c.loaded || s.loaded
		}
	}
	c.workingIndexer = slices.ContainsFunc(w.indexers, func(x modelIndexer) bool { return x.running && !x.refuses })
	return c
}

// checkRepair requires that failures end, that the choice holds, and that writes and stops end, once nothing more happens.
func (w *world) checkRepair() error {
	w = w.clone()
	w.down = false
	if w.disturbed() {
		w.settle()
		if !w.comesToRest() && !w.cast().stopper { // a real stop has a time limit
			return errors.New("the query servers keep undoing each other's changes")
		}
		w.heal()
	}
	if w.firewalled { // which can hide the end of a process
		w.expire()
	}
	c := w.cast()
	w.settle()
	x := w.fleetOf(w.records).indexers[modelGroup]
	ours := len(filter(x.records, entry.ours))
	owed := func(e entry) bool { return e.theirs() && w.query(e) == nil && !x.hasRecord(e) }
	heldByShadow := func(e entry) bool { return e.ours() && w.query(e) == nil && w.servers[e.Note.Holder-1].standing.shadow }
	switch {
	case w.harm != nil:
		return w.harm
	case (c.server || c.workingIndexer) && slices.ContainsFunc(x.records, heldByShadow):
		return errors.New("a shadow gets queries")
	case !c.server && !c.handsOver: // a shadow repairs nothing
	case (c.server || c.workingIndexer) && !w.works():
		return errors.New("requests keep failing")
	case c.choice == registry.KVCluster && c.loaded && ours < len(x.records):
		return errors.New("the switch to kvcluster does not hold")
	case c.choice == registry.Dynamo && c.workingIndexer && ours > 0:
		return errors.New("the switch to Dynamo's indexer does not hold")
	case c.choice != registry.KVCluster && slices.ContainsFunc(x.all(), owed):
		return errors.New("a working indexer of Dynamo does not get its record back")
	}
	for range repairRounds {
		if wrote := w.round(); !wrote && !w.cast().stopper {
			return nil
		}
	}
	return errors.New("the writes or a stop do not end")
}

func (w *world) comesToRest() bool {
	for range repairRounds {
		if !w.round() {
			return true
		}
	}
	return false
}

// checkStep requires that nothing fails without a fault, and that no way back is lost.
func checkStep(before, w *world) error {
	if w.harm != nil {
		return w.harm
	}
	c := w.cast()
	if hasHeir := c.loaded || c.workingIndexer; !w.faulty && hasHeir && before.works() && !w.works() {
		return errors.New("requests fail without a fault")
	}
	known := w.fleetOf(w.records).indexers[modelGroup].all()
	for _, x := range w.indexers {
		if x.running && !x.refuses && !slices.ContainsFunc(known, func(e entry) bool { return e.Transport.TCP == x.target() }) {
			return errors.New("a working indexer of Dynamo is forgotten")
		}
	}
	return nil
}

// setUps returns the worlds that the manual describes.
func setUps(moves bool, events []event) (worlds []*world) {
	for _, history := range []string{
		"",
		"dynamo shadow load0 settle",
		"dynamo start load0 settle",
		"dynamo shadow load0 settle over settle",
		"dynamo shadow start load0 load1 settle over settle",
		"dynamo shadow start load0 load1 settle over settle back settle",
		"start start load0 load1 settle",
		"dynamo dynamo shadow load0 settle",
		"dynamo start load0 settle freeze-dynamo0 settle",
		"start start load0 load1 settle refuse0-1 refuse1-0",
	} {
		w := &world{moves: moves, records: discovery{}}
		for name := range strings.FieldsSeq(history) {
			w = w.after(events[slices.IndexFunc(events, func(e event) bool { return e.name == name })])
		}
		worlds = append(worlds, w)
	}
	return worlds
}

func TestEveryOrder(t *testing.T) {
	events := allEvents()
	for _, moves := range []bool{true, false} {
		level := setUps(moves, events)
		seen := map[string]bool{}
		states := 0
		for range searchDepth() {
			level = expand(t, level, events, seen)
			states += len(level)
		}
		t.Logf("records move: %t; %d states", moves, states)
	}
}

func TestLongHistories(t *testing.T) {
	events := allEvents()
	starts := slices.Concat(setUps(true, events), setUps(false, events))
	for seed := range *histories {
		rnd := rand.New(rand.NewPCG(seed, 0))
		w := starts[rnd.IntN(len(starts))]
		for length := 0; length < 20; {
			chosen := events[rnd.IntN(len(events)):][:1]
			if next := expand(t, []*world{w}, chosen, map[string]bool{}); len(next) > 0 {
				w = next[0]
				length++
			}
		}
	}
}

// repaired marks a checked fingerprint. The repair does not depend on the lagging records.
const repaired = "repaired"

// expand checks and returns the new worlds that one event leads to.
func expand(t *testing.T, level []*world, events []event, seen map[string]bool) (next []*world) {
	for _, before := range level {
		for _, e := range events {
			w := before.after(e)
			if w == nil {
				continue
			}
			err := checkStep(before, w)
			present := w.fingerprint()
			if id := present + describeRecords(w.lagging); !seen[id] {
				seen[id] = true
				next = append(next, w)
			}
			if err == nil && !seen[present+repaired] {
				seen[present+repaired] = true
				err = w.checkRepair()
			}
			if err != nil {
				t.Fatalf("records move: %t; after%s: %v", w.moves, w.history, err)
			}
		}
	}
	return next
}

// Two query servers that both yield to the other would leave all queries with a dead indexer.
func TestRecordThatReturnsRightAfterADeathIsTakenAgain(t *testing.T) {
	for pings, wantTaken := range map[int]bool{1: true, noticePings + 1: false} {
		w := &world{moves: true, records: discovery{}}
		w.startIndexer(false)
		announced := maps.Clone(w.records)
		w.startServer(false)
		w.servers[0].loaded = true
		for range 4 {
			w.round()
		}
		w.indexers[0].running = false
		for range pings + 1 {
			w.round()
		}
		if !w.works() {
			t.Fatalf("the dead indexer keeps a record: %s", describeRecords(w.records))
		}
		for key, r := range announced {
			w.write(key, new(*r))
		}
		w.round()
		if w.works() != wantTaken {
			t.Errorf("the record returned after %d pings; taken again: %v, want %v", pings, w.works(), wantTaken)
		}
	}
}
