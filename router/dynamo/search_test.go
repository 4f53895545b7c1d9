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
	"github.com/kvcluster/kvcluster/router/dynamo/registry"
)

var (
	searchDepth = testtier.Long.SizeFlag("depth", 1, 2, "the number of events whose orders TestEveryOrder searches")
	histories   = testtier.System.SizeFlag("histories", 3, 30, "the number of seeds of TestLongHistories")
	firstSeed   = flag.Uint64("first-seed", 0, "of TestLongHistories")
)

const (
	// settleRounds are enough for a query server to announce itself, be queried, and take a record.
	settleRounds = 8
	// repairRounds also cover two lock-outs, and one beside Dynamo's indexer.
	repairRounds = starveQueries + 3*settleRounds
)

// ev is one thing that can happen in a world. It reports false if it cannot happen now.
type ev struct {
	name   string
	happen func(*world) bool
}

// when returns an event that happens under a condition.
func when(name string, possible func(*world) bool, happen func(*world)) ev {
	return ev{name, func(w *world) bool {
		if !possible(w) {
			return false
		}
		happen(w)
		return true
	}}
}

func (w *world) settle() {
	for range settleRounds {
		w.round()
	}
}

func processEvents() []ev {
	always := func(*world) bool { return true }
	up := func(w *world) bool { return !w.down }
	hasRoom := func(w *world) bool { return len(w.servers) < 4 }
	events := []ev{
		when("round", always, func(w *world) { w.round() }),
		when("settle", always, (*world).settle),
		when("retry", always, func(w *world) { w.now = w.now.Add(retryEvery) }),
		when("start", hasRoom, func(w *world) { w.startServer(false) }),
		when("shadow", hasRoom, func(w *world) { w.startServer(true) }),
		when("dynamo", up, func(w *world) { w.startIndexer(shop, false) }),
		when("dynamo-mail", up, func(w *world) { w.startIndexer(mail, false) }),
		when("dynamo-refusing", up, func(w *world) { w.startIndexer(shop, true) }),
		when("outage", always, func(w *world) { w.down = !w.down }),
		when("force", always, func(w *world) { w.forces = !w.forces }),
		when("heal", always, (*world).heal),
		when("expire", up, (*world).expire),
	}
	for _, side := range []string{"over", "back"} {
		events = append(events,
			ev{side, func(w *world) bool { return !w.down && w.runSwitch(side == "back", 4, -1) }},
			ev{side + "-interrupted", func(w *world) bool { return !w.down && w.runSwitch(side == "back", 1, 1) }})
	}
	for _, name := range slices.Sorted(maps.Keys(frontends)) {
		events = append(events, when("pause-"+name, always, func(w *world) { w.idle[name] = !w.idle[name] }))
	}
	for _, host := range modelHosts {
		add := func(name string, happen func(*world, *modelProcess)) {
			runs := func(w *world) bool { return w.at(host) != nil && w.at(host).running && !w.at(host).frozen }
			events = append(events, when(name+"-"+host, runs, func(w *world) { happen(w, w.at(host)) }))
		}
		add("crash", func(w *world, p *modelProcess) {
			p.running = false
			w.faulty = true
		})
		add("freeze", func(w *world, p *modelProcess) {
			p.frozen = true
			w.faulty = true
		})
		if host[0] == 's' {
			add("load", func(_ *world, s *modelProcess) { s.loaded = true })
			add("stop", func(_ *world, s *modelProcess) { s.stopping = true })
			add("tick", func(w *world, s *modelProcess) { w.tick(s, maps.Clone(w.records), -1) })
			add("one-change", func(w *world, s *modelProcess) { w.tick(s, maps.Clone(w.records), 1) })
			add("lagging-tick", func(w *world, s *modelProcess) { w.tick(s, w.lagging, -1) })
		}
	}
	return events
}

// modelHosts are those of the query servers and of Dynamo's indexers.
var modelHosts = []string{"s0", "s1", "s2", "s3", "d0", "d1", "d2"}

// at returns nil if no process has started on a host.
func (w *world) at(host string) *modelProcess {
	for _, processes := range [][]modelProcess{w.servers, w.indexers} {
		if i := slices.IndexFunc(processes, func(p modelProcess) bool { return p.host == host }); i >= 0 {
			return &processes[i]
		}
	}
	return nil
}

// networkEvents lets each directed path fail with each symptom, alone or with all others of a query server.
func networkEvents() (events []ev) {
	hosts := slices.Concat(modelHosts, slices.Sorted(maps.Keys(frontends)))
	fail := func(name string, how symptom, paths ...path) {
		exists := func(w *world, host string) bool { return host[0] == 'f' || w.at(host) != nil }
		possible := func(w *world) bool { return exists(w, paths[0].from) && exists(w, paths[0].to) }
		events = append(events, when(fmt.Sprint(name, ":", how), possible, func(w *world) {
			for _, p := range paths {
				w.paths[p] = how
			}
			w.faulty = true
		}))
	}
	for _, how := range symptoms {
		for _, from := range hosts {
			all := []path{{"f0", from}}
			for _, to := range hosts {
				if from != to && (from[0] != to[0] || from[0] == 's') {
					fail(from+">"+to, how, path{from, to})
					all = append(all, path{from, to}, path{to, from})
				}
			}
			if from[0] == 's' {
				fail("isolate-"+from, how, all...)
				fail("shop>"+from, how, path{"f0", from}, path{"f1", from})
			}
		}
	}
	return events
}

// heal ends all failures of paths, and all freezes.
func (w *world) heal() {
	clear(w.paths)
	for _, processes := range [][]modelProcess{w.servers, w.indexers} {
		for i := range processes {
			processes[i].frozen = false
		}
	}
}

// after returns nil if the event cannot happen.
func (w *world) after(e ev) *world {
	next := w.clone()
	if !e.happen(next) {
		return nil
	}
	next.history += " " + e.name
	next.lagging = w.records
	if slices.Contains([]string{"settle", "retry", "expire", "over", "back"}, e.name) { // these take seconds
		next.lagging = maps.Clone(next.records)
	}
	return next
}

// cast says which processes run and stay in a deployment.
type cast struct {
	choice         registry.Side
	server, loaded bool // of kvcluster, without the shadows
	workingIndexer bool
}

func (w *world) cast(group string) (c cast) {
	c.choice = w.fleetOf(w.records).choice(group)
	for _, s := range w.servers {
		if s.running && !s.stopping && (!s.shadow || c.choice == registry.KVCluster) {
			c.server = true
			c.loaded = c.loaded || s.loaded
		}
	}
	c.workingIndexer = slices.ContainsFunc(w.indexers, func(x modelProcess) bool { return x.group == group && x.running && !x.refuses })
	return c
}

// rests reports whether the writes end.
func (w *world) rests() bool {
	quiet := 0
	for range 2 * repairRounds {
		quiet++
		traffic := maps.Clone(w.traffic)
		if w.round() {
			quiet = 0
		}
		waits := slices.ContainsFunc(w.servers, func(s modelProcess) bool {
			return s.running && !s.frozen && slices.ContainsFunc(modelGroups, func(group string) bool {
				d, watches := s.groups[group].droughts[process{}]
				return watches && !d.starved && w.traffic[group] > traffic[group]
			})
		})
		if quiet >= settleRounds && !waits {
			return true
		}
	}
	return false
}

// checkBound requires that an indexer loses its records if a query server that the frontends query can tell that they
// do not reach it. So does a query server that they have never reached, beside Dynamo's working indexer.
func (w *world) checkBound(group string) error {
	x := w.indexersOf(group)
	queried := func(e entry) bool { return e.ours() && w.behind(e).queriedAt[group].Equal(w.now) }
	reached := func(e entry) bool {
		return slices.ContainsFunc(slices.Collect(maps.Keys(frontends)), func(f string) bool { return frontends[f] == group && w.query(f, e) == nil })
	}
	for _, e := range filter(x.records, entry.ours) {
		p := w.behind(e)
		fresh := x.reach(e) == registry.Unconfirmed
		for _, other := range x.records {
			witness := w.behind(other)
			tells := queried(other) && !witness.stopping && witness.groups[group].elected && (fresh || witness.peers[e.process()].responds())
			traffic := other.theirs() && reached(other) && fresh && p.running && !p.frozen && p.groups[group].state != registry.Stopping
			if !queried(e) && (tells || traffic) {
				return fmt.Errorf("%s keeps a record in %s beside %s, although it gets no queries", p.host, group, witness.host)
			}
		}
	}
	return nil
}

// checkRepair requires that writes end under any fault. Once all faults have ended, requests must succeed and the choice must hold.
func (w *world) checkRepair() error {
	w = w.clone()
	w.down = false
	clear(w.idle)
	if !w.rests() {
		return errors.New("the query servers keep undoing each other's changes")
	}
	if err := errors.Join(w.harm, w.checkBound(shop), w.checkBound(mail)); err != nil {
		return fmt.Errorf("%w:\n%s", err, describeRecords(w.records))
	}
	if w.faulty {
		w.heal()
		w.expire()
		w.round()
		w.now = w.now.Add(retryEvery)
		if !w.rests() {
			return errors.New("the writes do not end")
		}
		w.expire()
		w.round()
	}
	if err := errors.Join(w.harm, w.checkOutcome(shop), w.checkOutcome(mail)); err != nil {
		return fmt.Errorf("%w:\n%s", err, describeRecords(w.records))
	}
	return nil
}

func (w *world) checkOutcome(group string) error {
	c := w.cast(group)
	x := w.indexersOf(group)
	ours := len(filter(x.records, entry.ours))
	fails := func(e entry) bool { return w.query("f0", e) != nil }
	owed := func(e entry) bool { return e.theirs() && !fails(e) && !x.hasRecord(e) }
	heldByShadow := func(e entry) bool { return e.ours() && w.behind(e).groups[group].shadow }
	switch {
	case slices.ContainsFunc(w.servers, func(s modelProcess) bool { return s.running && s.stopping }):
		return errors.New("a stop does not end")
	case c.workingIndexer && slices.ContainsFunc(x.records, heldByShadow):
		return errors.New("a shadow gets queries")
	case !c.server: // a shadow repairs nothing
	case len(x.records) == 0:
		return errors.New("no indexer is announced")
	case slices.ContainsFunc(x.records, fails) && c.loaded && c.choice != registry.Dynamo: // nor does a standby
		return errors.New("requests keep failing")
	case c.choice == registry.KVCluster && c.loaded && ours < len(x.records):
		return errors.New("the switch to kvcluster does not hold")
	case c.choice == registry.Dynamo && c.workingIndexer && ours > 0:
		return errors.New("the switch to Dynamo's indexer does not hold")
	case c.choice != registry.KVCluster && slices.ContainsFunc(x.all(), owed):
		return errors.New("a working indexer of Dynamo does not get its record back")
	}
	return nil
}

// checkStep requires that nothing fails without a fault, and that no way back is lost.
func checkStep(before, w *world) error {
	if w.harm != nil {
		return w.harm
	}
	for _, name := range before.succeeding() {
		c := w.cast(frontends[name])
		if hasHeir := c.loaded || c.workingIndexer; !w.faulty && hasHeir && !slices.Contains(w.succeeding(), name) {
			return errors.New("requests fail without a fault")
		}
	}
	for _, x := range w.indexers {
		if x.running && !x.refuses && !slices.ContainsFunc(w.indexersOf(x.group).all(), func(e entry) bool { return e.address() == x.address }) {
			return errors.New("a working indexer of Dynamo is forgotten")
		}
	}
	return nil
}

var allEvents = slices.Concat(processEvents(), networkEvents())

// play returns the world after some events.
func play(t *testing.T, moves bool, history string) *world {
	w := newWorld(moves)
	for name := range strings.FieldsSeq(history) {
		next := w.after(allEvents[slices.IndexFunc(allEvents, func(e ev) bool { return e.name == name })])
		if err := checkStep(w, next); err != nil {
			t.Fatalf("records move: %t; after%s: %v", moves, next.history, err)
		}
		w = next
	}
	return w
}

// setUps returns the worlds that the manual describes. Unless a history says otherwise, the query servers serve the mail.
func setUps(t *testing.T, moves bool) (worlds []*world) {
	for _, history := range []string{
		"",
		"dynamo dynamo-mail shadow load-s0 settle",
		"dynamo start load-s0 settle",
		"dynamo start load-s0 settle back settle",
		"dynamo dynamo-mail shadow load-s0 settle over settle",
		"dynamo shadow start load-s0 load-s1 settle over settle",
		"dynamo start start load-s0 load-s1 settle over settle back settle",
		"start start load-s0 load-s1 settle",
		"dynamo start load-s0 settle freeze-d0 settle",
	} {
		worlds = append(worlds, play(t, moves, history))
	}
	return worlds
}

// expand checks the world that an event leads to. It returns nil if the event cannot happen.
func expand(t *testing.T, before *world, e ev) *world {
	w := before.after(e)
	if w == nil {
		return nil
	}
	err := checkStep(before, w)
	if err == nil {
		err = w.checkRepair()
	}
	if err != nil {
		t.Fatalf("records move: %t; after%s: %v", w.moves, w.history, err)
	}
	return w
}

func TestEveryOrder(t *testing.T) {
	testtier.System.Require(t)
	var search func(w *world, depth int) (states int)
	search = func(w *world, depth int) (states int) {
		if w == nil || depth == 0 {
			return 0
		}
		for _, e := range allEvents {
			if next := expand(t, w, e); next != nil {
				states += 1 + search(next, depth-1)
			}
		}
		return states
	}
	for _, moves := range []bool{true, false} {
		for _, w := range setUps(t, moves) {
			t.Logf("records move: %t; %d states after%s", moves, search(w, searchDepth()), w.history)
		}
	}
}

func TestLongHistories(t *testing.T) {
	kinds := [][]ev{processEvents(), processEvents(), processEvents()[:2], networkEvents()}
	starts := slices.Concat(setUps(t, true), setUps(t, false))
	for seed := range uint64(histories()) {
		rnd := rand.New(rand.NewPCG(*firstSeed+seed, 0))
		w := starts[rnd.IntN(len(starts))]
		for range 20 {
			events := kinds[rnd.IntN(len(kinds))]
			var next *world
			for next == nil { // some event of each kind is possible
				next = expand(t, w, events[rnd.IntN(len(events))])
				events = slices.Concat(events, kinds[2][:1])
			}
			w = next
		}
	}
}

// holders lists the hosts that the shop's records lead to.
func (w *world) holders() string {
	var hosts []string
	for _, e := range distinct(w.indexersOf(shop).records) {
		hosts = append(hosts, w.behind(e).host)
	}
	slices.Sort(hosts)
	return strings.Join(hosts, " ")
}

func TestWhoHoldsTheRecords(t *testing.T) {
	const standby = "dynamo start load-s0 settle back settle "
	const pair = "dynamo start start load-s0 load-s1 settle over settle "
	const crashed = pair + "crash-s0 crash-s1 "
	const sharing = "dynamo start load-s0 settle "
	const lockedOut = "dynamo start load-s0 settle over settle start shop>s1:refusal load-s1 settle settle "
	for history, want := range map[string]string{
		standby + "isolate-s0:swallow settle":                              "d0",
		standby + "s0>d0:reset settle":                                     "d0", // although the mail's frontend queries it
		standby + "crash-d0 settle":                                        "d0",
		standby + "crash-d0 expire settle":                                 "s0",
		pair + "crash-s0 round round":                                      "s1",
		pair + "pause-f0 pause-f1 crash-s0 settle":                         "s0 s1",
		pair + "isolate-s0:swallow settle":                                 "s1",
		pair + "isolate-s0:reset settle heal settle":                       "s0 s1",
		pair + "freeze-s0 settle heal settle":                              "s0 s1",
		pair + "shop>s0:silence settle settle":                             "s1",
		pair + "shop>s0:refusal s1>s0:reset settle settle settle":          "s1",
		pair + "s0>s1:refusal settle":                                      "s0 s1",
		pair + "f0>s0:refusal settle settle":                               "s0 s1", // only that frontend's errors show it
		lockedOut:                                                          "s0",
		lockedOut + "stop-s0 settle":                                       "d0",
		lockedOut + "crash-d0 expire stop-s0 settle":                       "s1",
		crashed + "start settle settle":                                    "d0",
		crashed + "start start settle settle":                              "d0",
		crashed + "start settle load-s2 settle":                            "s2",
		crashed + "crash-d0 start settle":                                  "s2",
		"dynamo crash-d0 start settle":                                     "s0",
		"dynamo back crash-d0 start settle":                                "d0",
		sharing + "crash-s0 start settle settle":                           "d0",
		lockedOut + "heal settle":                                          "s0",
		lockedOut + "heal retry settle":                                    "s0 s1",
		lockedOut + "retry settle settle":                                  "s0",
		"dynamo start shop>s0:refusal load-s0 settle settle settle settle": "d0",
	} {
		for _, moves := range []bool{true, false} {
			if got := play(t, moves, history).holders(); got != want {
				t.Errorf("records move: %t; after %s: they lead to %q, want %q", moves, history, got, want)
			}
		}
	}
}

// The stop comes before enough queries have shown a lock-out.
func TestStopPrefersTheFallbackToAnUnqueriedSuccessor(t *testing.T) {
	const successor = "dynamo start load-s0 settle over settle start shop>s1:refusal load-s1 round round round stop-s0 round round"
	for history, want := range map[string]string{
		successor:                  "d0 s1",
		successor + " heal settle": "s1",
		successor + " settle settle settle settle": "d0",
	} {
		if got := play(t, true, history).holders(); got != want {
			t.Errorf("after %s: the records lead to %q, want %q", history, got, want)
		}
	}
}

// Requests can end long after their queries.
func TestTrafficWithoutQueriesLocksNoServerOut(t *testing.T) {
	for _, moves := range []bool{true, false} {
		w := play(t, moves, "start load-s0 settle pause-f0 pause-f1 start load-s1 settle")
		for range repairRounds {
			w.traffic[shop]++
			w.round()
		}
		if state := w.at("s1").groups[shop].state; state != registry.Loaded {
			t.Errorf("records move: %t; the new query server is %s", moves, state)
		}
	}
}

// An added record can only end by a removal, which fails its open queries.
func TestSlowSwitchAddsNoRecord(t *testing.T) {
	w := play(t, true, "dynamo shadow load-s0 settle over-interrupted round round over settle")
	if records := w.indexersOf(shop).records; len(records) != 1 || w.holders() != "s0" {
		t.Errorf("the records are:\n%s", describeRecords(w.records))
	}
}

// A new process counts as loading until its first poll of the nodes, even if they have the caches.
func TestLoadingServerAdoptsTheRecordAtItsAddress(t *testing.T) {
	w := play(t, true, "dynamo dynamo-mail shadow load-s0 settle over settle crash-s0 shadow")
	w.at("s1").address = w.at("s0").address
	w.at("s1").host = "s0"
	adopted := func() bool {
		records := w.indexersOf(shop).records
		return len(records) == 1 && records[0].Note.Holder == w.servers[1].id
	}
	for i := 0; i < settleRounds && !adopted(); i++ {
		w.round()
	}
	w.round()
	w.servers[1].loaded = true
	w.settle()
	if !adopted() {
		t.Errorf("the records are:\n%s", describeRecords(w.records))
	}
}

// In Kubernetes, a withdrawal fails the open queries.
func TestLoadingServerOutlastsTheLagOfItsPolls(t *testing.T) {
	const outrun = "start start settle load-s0 round "
	for history, want := range map[string]string{
		outrun:                   "s0 s1",
		outrun + "load-s1 round": "s0 s1",
		outrun + "round round":   "s0 s1",
		outrun + "settle":        "s0",
	} {
		if got := play(t, false, history).holders(); got != want {
			t.Errorf("after %s: the records lead to %q, want %q", history, got, want)
		}
	}
}

// The new query server takes its peer for dead, until that one takes its record.
func TestLoadingServerWaitsBesideAPeerThatItCannotReach(t *testing.T) {
	const cutOff = "dynamo start load-s0 settle start s1>s0:refusal settle "
	for history, want := range map[string]string{
		cutOff:                           "d0 s0",
		cutOff + "load-s1 settle settle": "d0 s0 s1",
	} {
		w := play(t, true, history)
		if !w.rests() || w.holders() != want {
			t.Errorf("after %s: the records lead to %q, want them to stay with %q", history, w.holders(), want)
		}
	}
}

// Without the workers' traffic, nothing would end its lock-out beside Dynamo's indexer.
func TestServerThatReachesNoWorkerStaysAway(t *testing.T) {
	for _, moves := range []bool{true, false} {
		for _, history := range []string{"dynamo start isolate-s0:refusal", "dynamo start s0>d0:refusal"} {
			w := play(t, moves, history)
			w.at("s0").blind = true
			for range repairRounds {
				w.round()
			}
			if got := w.holders(); got != "d0" {
				t.Errorf("records move: %t; after %s: they lead to %q", moves, history, got)
			}
		}
	}
}

func TestFallbackServesWithinSecondsOfAStartAfterACrash(t *testing.T) {
	w := play(t, true, "dynamo start load-s0 settle over settle crash-s0 start round round round round round round round")
	if got := w.holders(); got != "d0" {
		t.Errorf("the records lead to %q", got)
	}
}

func TestForcedSwitchHoldsWhileTheServerLoads(t *testing.T) {
	const forced = "dynamo shadow settle force over settle "
	for history, want := range map[string]string{
		forced:                                          "s0",
		forced + "start settle":                         "s0 s1",
		forced + "start settle stop-s0 settle":          "s1",
		forced + "crash-s0 start settle":                "s1",
		forced + "load-s0 settle crash-s0 start settle": "d0",
	} {
		if got := play(t, true, history).holders(); got != want {
			t.Errorf("after %s: the records lead to %q, want %q", history, got, want)
		}
	}
}

// Release 0.7 stored neither a choice nor a fallback, and left only notes in the records.
func TestSwitchesOfRelease07StillHold(t *testing.T) {
	w := play(t, true, "dynamo")
	theirs := w.indexersOf(shop).records[0]
	w.write(theirs.key, theirs.LeadingTo(theirs.Target(), registry.Note{Chosen: true}))
	w.startServer(false)
	w.at("s0").loaded = true
	w.settle()
	if got := w.holders(); got != "d0" {
		t.Errorf("after a switch back, the records lead to %q", got)
	}

	w = play(t, true, "dynamo start load-s0 settle start load-s1 settle")
	server, _ := w.indexersOf(shop).server(w.at("s0").id)
	w.write(theirs.key, theirs.LeadingTo(server.Target(), registry.Note{Holder: server.InstanceID, Origin: theirs.Target()}))
	for _, host := range []string{"s0", "s1"} {
		w.settle()
		w.at(host).stopping = true
	}
	w.settle()
	if got := w.holders(); got != "d0" {
		t.Errorf("after a switch and the last stop, the records lead to %q", got)
	}
}

// The frontends see a new record later than the query servers do.
func TestBurstBeforeARecordIsKnownLocksNoServerOut(t *testing.T) {
	for _, moves := range []bool{true, false} {
		w := play(t, moves, "start load-s0 settle pause-f0 pause-f1 start load-s1 round round round")
		if got := w.holders(); got != "s0 s1" {
			t.Fatalf("records move: %t; before the burst, they lead to %q", moves, got)
		}
		w.at("s0").served[shop] += starveQueries
		w.settle()
		w.at("s0").served[shop]++ // the new server's turn would come next
		w.settle()
		if got := w.holders(); got != "s0 s1" {
			t.Errorf("records move: %t; after the burst, they lead to %q", moves, got)
		}
	}
}

// A restarted query server must add a record to get queries, unless a switch gives it one.
func TestRestartsAddOneRecordAtMost(t *testing.T) {
	const serving = "dynamo shadow load-s0 settle over settle "
	for history, want := range map[string]int{
		serving + "stop-s0 settle shadow load-s1 settle stop-s1 settle shadow load-s2 settle": 2,
		serving + "back settle stop-s0 settle shadow load-s1 settle over settle":              1,
	} {
		if w := play(t, true, history); len(w.indexersOf(shop).records) != want || strings.Contains(w.holders(), "d0") {
			t.Errorf("after %s, want %d records of a query server:\n%s", history, want, describeRecords(w.records))
		}
	}
}

// Two query servers that both yield to the other would leave queries with a dead indexer.
func TestRecordThatReturnsRightAfterADeathIsTakenAgain(t *testing.T) {
	for pings, want := range map[int]string{2: "s0", noticePings + 1: "d0 s0"} {
		announced := play(t, true, "dynamo").records
		w := play(t, true, "dynamo start load-s0 settle crash-d0"+strings.Repeat(" round", pings))
		for key, r := range announced {
			w.write(key, new(*r))
		}
		w.settle()
		if got := w.holders(); got != want {
			t.Errorf("the record returned after %d pings; the records lead to %q, want %q", pings, got, want)
		}
	}
}
