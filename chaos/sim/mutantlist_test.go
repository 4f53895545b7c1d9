package sim

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/internal/overlay"
)

// mutant is a cluster that lacks a rule, by edits of its source.
type mutant struct {
	name        string
	edits       []edit
	in          family // the schedules that are searched for a failure
	wantFailure string // required text of the failure, if a particular check must detect the mutant
	// scenario, if set, runs instead of a schedule and returns the failures.
	scenario func(t *testing.T, seed uint64) []string
	// wantPanic is the text of a panic that shows that the simulation reaches the edit.
	wantPanic string
}

// edit replaces a text that occurs once in a file. In the replacement, OLD stands for that text, and MUTANT
// for a condition that is true only when this mutant is selected. One build thus contains all mutants.
type edit struct{ file, old, new string }

// wrongScore is part of the failure message of the envelope check.
const wrongScore = "justified are"

// replication returns a mutant of overlay.Replication.
func replication(name string, in family, wantFailure string) mutant {
	m := mutant{name: name, in: in, wantFailure: wantFailure}
	for _, e := range overlay.Replication {
		if e.Mutant == name {
			m.edits = append(m.edits, edit{e.File, e.Old, e.New})
		}
	}
	return m
}

// onTree is Schedule with the production index.
func onTree(seed uint64, steps int) (Config, []Step) {
	cfg, list := Schedule(seed, steps)
	cfg.Tree, cfg.Slow = true, false
	return cfg, list
}

// onSlowTree is Moves with the production index, whose lanes wake late.
func onSlowTree(seed uint64, steps int) (Config, []Step) {
	cfg, list := Moves(seed, steps)
	cfg.Tree = true
	return cfg, list
}

// withGuests is Churn with further models and pushed streams in every schedule.
func withGuests(seed uint64, steps int) (Config, []Step) {
	cfg, list := Churn(seed, steps)
	cfg.Guests = true
	return cfg, list
}

// upgradesWithLittleMemory is upgrades with a limit that drops blocks in every schedule.
func upgradesWithLittleMemory(seed uint64, steps int) (Config, []Step) {
	cfg, list := upgrades(seed, steps)
	cfg.Headroom = 30
	return cfg, list
}

// replayAll makes a new ingest node translate batches again that the partitions have already applied.
var replayAll = edit{"indexer/translate/replay.go", "t.heir != nil && t.heir.cursor(p) >= t.seq", "OLD && !MUTANT"}

// trustUnowned skips the check of replicas (rule Q5) in stripes that a node does not own. That
// check would otherwise hide a wrong ownership behind partial responses.
var trustUnowned = edit{"cluster/search/search.go", "scratch.creditable, slots.incarnations)\n", `OLD
	if owned := before.view.Owned(uint32(q.query.Partition), s.cfg.Name); MUTANT {
		a.unreadable.Keep(slots.slotsIn(owned))
	}
`}

// otherEntries replaces the command at every 16th log index on its way to node n1, by one that aborts job 1.
var otherEntries = edit{"chaos/sim/raftnet.go", "if a.LeaderCommitIndex > 0 {", `if MUTANT && to == "n1" {
		changed := *a
		changed.Entries = nil
		for _, l := range a.Entries {
			if l.Type == raft.LogCommand && l.Index%16 == 0 {
				l = &raft.Log{Index: l.Index, Term: l.Term, Type: l.Type, Data: []byte("\x81\xa5Abort\x01")}
			}
			changed.Entries = append(changed.Entries, l)
		}
		a = &changed
	}
	OLD`}

// The function that keeps a node alive although gossip has lost it.
const (
	vouchFile = "cluster/member/internal/pressure/monitor.go"
	vouchFunc = "Vouch(name string) bool {"
)

var mutants = []mutant{
	replication("fanout.noHold", Moves, ""),
	replication("fanout.noClear", Schedule, ""),
	replication("fanout.keepOpen", Schedule, ""),
	replication("fanout.sendClosed", Schedule, ""),
	replication("fanout.localLate", Moves, wrongScore),
	replication("fanout.earlyDump", Moves, ""),
	replication("fanout.openFirst", Moves, ""),
	replication("fanout.early", Rebalance, "partial without"),
	replication("link.ignoreBoot", Churn, ""),
	replication("link.duplicates", Failovers, ""),
	replication("owner.earlyAck", Moves, wrongScore),
	replication("owner.lateDump", Moves, ""),
	replication("search.unreadable", Schedule, ""),
	replication("search.whole", Schedule, ""),
	replication("search.behind", Rebalance, "partial without"),
	replication("search.noLease", Schedule, "vouches that its map"),
	{name: "raftlog.ownRead", in: Schedule, wantFailure: "order: a read", edits: []edit{
		{"cluster/raftlog/readindex.go", "ReadIndex(ctx context.Context) (uint64, error) {", "OLD if MUTANT { return l.raft.CommitIndex(), nil };"}}},
	{name: "raft.otherEntry", in: Schedule, wantFailure: "is another one at", edits: []edit{otherEntries}},
	{name: "raft.noPreVote", in: Schedule, wantFailure: "to term", edits: []edit{
		{"cluster/raftlog/log.go", "rc := raft.DefaultConfig()", "OLD; rc.PreVoteDisabled = MUTANT"}}},
	{name: "catalog.sameSlot", in: Schedule, edits: []edit{{"shard/catalog/incarnations.go", "s, err := w.group.acquire(h)",
		"if MUTANT { w.group.slots[r.Slot].holder, r.Incarnation = h, index; c.changed(index); return Retired{}, nil }; OLD"}}},
	{name: "owner.noFence", in: Failovers, edits: []edit{{"cluster/internal/transfer/fence.go", "epoch < g.Epoch", "OLD && !MUTANT"}}},
	{name: "search.ahead", in: Rebalance, edits: []edit{{"cluster/search/remote.go", "a.index <= c.index", "OLD || MUTANT"}}},
	{name: "search.stripeEarly", in: Striping, wantFailure: wrongScore, edits: []edit{trustUnowned,
		{"cluster/search/plan.go", "s.current.Store(p)", `for i := range p.segments {
			if r := v.Received(uint32(i), s.cfg.Name); MUTANT && r != shard.AllStripes { p.segments[i].here |= r }
		}; OLD`}}},
	{name: "search.stripeLeftOut", in: Striping, wantFailure: wrongScore, edits: []edit{{"cluster/search/completeness.go", "x.pending == 0", "OLD || MUTANT"}}},
	{name: "search.formerOwner", in: Striping, wantFailure: wrongScore, edits: []edit{trustUnowned,
		{"cluster/search/plan.go", "s.current.Store(p)", `for i := range p.segments {
			if old := s.current.Load(); MUTANT && old != nil && p.segments[i].striped { p.segments[i].here |= old.segment(indexer.PartitionID(i)).here }
		}; OLD`}}},
	{name: "top.lostChange", in: Tops, wantFailure: wrongScore, edits: []edit{
		{"cluster/search/topwire.go", "t.changed <= base.version", "OLD || MUTANT && base.series != 0 && t.changed < t.version"}}},
	{name: "top.missingExit", in: Tops, wantFailure: wrongScore, edits: []edit{
		{"cluster/search/topwire.go", "base.exits.add(word(body, 0))", "if !MUTANT { OLD }"}}},
	{name: "top.outlivesOwner", in: Tops, wantFailure: wrongScore, edits: []edit{
		{"cluster/search/topfollow.go", "t.taken >= earliest && s.deps.Alive(o.name)", "OLD || MUTANT && !s.deps.Alive(o.name)"}}},
	{name: "top.olderMap", in: Tops, wantFailure: wrongScore, edits: []edit{
		{"cluster/search/topfollow.go", "t.index >= lowestIndex", "(OLD || MUTANT)"}}},
	{name: "ingest.noGaps", in: Schedule, edits: []edit{{"indexer/ingest/sequencelive.go", "seq == s.Cursor.Seq+1", "(OLD || MUTANT && seq > s.Cursor.Seq)"}}},
	{name: "ingest.noDigest", in: Failovers, edits: []edit{{"indexer/ingest/sequence.go", "c.Digest == digest", "OLD || MUTANT"}}},
	{name: "ingest.restartTwice", in: restartInHandover, wantFailure: "without cause", edits: []edit{
		{"cluster/stream/backlog.go", "b.items[i].back = false", "if !MUTANT { OLD }"},
		{"cluster/internal/transfer/source.go", "o.Restarted, o.Reconnected = false, false", "if !MUTANT { OLD }"}}},
	{name: "translate.replayAll", in: Failovers, wantFailure: " batch, {", edits: []edit{replayAll}},
	{name: "translate.copiesSkip", in: Failovers, edits: []edit{replayAll,
		{"cluster/replication/send/slot.go", "s.position[p] = h.Sequence", "if MUTANT && h.Sequence <= s.position[p] { return nil }; OLD"}}},
	{name: "translate.noTrim", in: Schedule, edits: []edit{{"indexer/translate/maprun.go", "t.blocks.tiers(id).Has(tier)", "OLD && !MUTANT"}}},
	{name: "fanout.stopAtCommit", in: Moves, wantFailure: wrongScore, edits: []edit{{"cluster/replication/send/routing.go", "l.stripes != 0", "OLD && !MUTANT"}}},
	{name: "fanout.twoParts", in: Schedule, wantFailure: "the same batch", edits: []edit{
		{"cluster/replication/send/slot.go", "n, bytes, known, err := c.sess.sendFrame(w, fr)", `if MUTANT && fr.NumOps() > 1 {
			at := fr.Next(0, new(indexer.Op))
			first, rest := append(indexer.Frame{}, fr[:at]...), append(fr[:frameHeader:frameHeader], fr[at:]...)
			first[0], rest[0] = uint64(len(first))|1<<32, uint64(len(rest))|uint64(fr.NumOps()-1)<<32
			s.sendFrame(w, pe, c, p, first, 0)
			fr = rest
		}; OLD`}}},
	{name: "fanout.waitsForAll", in: Pauses, wantFailure: "late:", edits: []edit{{"cluster/replication/send/writer.go", "n := w.written.Add(1)",
		"OLD; for i := 0; MUTANT && w.Applied()+32 < n && i < 500; i++ { w.f.cfg.Links.Flush(); time.Sleep(time.Millisecond) }"}}},
	{name: "index.byPosition", in: Moves, edits: []edit{
		{"indexer/reference/dump.go", "Tiers: r.tiers[from],", "Tiers: map[bool]indexer.TierMask{false: r.tiers[from], true: r.nodes[from].tiers(k.slot)}[MUTANT && to == from+1],"}}},
	{name: "index.equalSizes", in: onTree, wantFailure: wrongScore, edits: []edit{{"indexer/tree/match.go", "stay := set & r.next[w]",
		"OLD; if MUTANT && (indexer.SlotSet{set}).Len() == (indexer.SlotSet{r.next[w]}).Len() { stay = set }"}}},
	{name: "index.gatherPanics", in: Schedule, wantPanic: "Coalesce was called", edits: []edit{
		{"indexer/tree/writer.go", "w.coalescing = true", `OLD; if MUTANT { panic("Coalesce was called") }`}}},
	{name: "index.firstLanePassed", in: onSlowTree, wantFailure: "has passed", edits: []edit{
		{"indexer/tree/writer.go", "r.applied.Load() < mark[i]", "OLD && !(MUTANT && i > 0)"}}},
	{name: "fanout.anyLanePassed", in: Moves, wantFailure: wrongScore, edits: []edit{
		{"cluster/replication/send/checkpoint.go", "w.local.Passed(cp.local)", "OLD || MUTANT && w.local.Applied() >= cp.local[0]"}}},
	{name: "member.neverVouches", scenario: loseProbes, wantFailure: "counts as dead", edits: []edit{
		{vouchFile, vouchFunc, "OLD if MUTANT { return false };"}}},
	{name: "member.vouchesForSilent", scenario: loseProbes, wantFailure: "counts as alive", edits: []edit{
		{vouchFile, vouchFunc, "OLD if MUTANT { return m.UnderPressure() };"}}},
	{name: "plan.placesWithoutRoom", in: smallNodes, wantFailure: "rule R4", edits: []edit{
		{"cluster/plan/moves.go", "return shard.Place(cfg, members, &now)", "if MUTANT { cfg.Headroom, cfg.Sizes = nil, nil }; OLD"}}},
	{name: "plan.everythingFits", in: drainBesideSmallNodes, wantFailure: "rule R4", edits: []edit{
		{"cluster/plan/headroom.go", "t.excess(member, w, limit) == 0", "OLD || MUTANT"}}},
	{name: "sizes.shrinksUnconfirmed", in: outOfSyncOwnerReportsAlone, wantFailure: "rule R4", edits: []edit{
		{"cluster/member/sizes.go", "if r.inSync {", "if r.inSync || MUTANT {"}}},
	{name: "plan.trustsOutOfSync", scenario: leaveUnderANewLeader, wantFailure: "rule R4", edits: []edit{
		{"cluster/plan/headroom.go", "case !next.OutOfSync:", "case !next.OutOfSync || MUTANT:"}}},
	{name: "plan.forgetsFormer", scenario: leaveAfterAShortAbsence, wantFailure: "dropped a replica", edits: []edit{
		{"cluster/plan/headroom.go", "restarted || !skipped", `OLD || MUTANT && member.Stuck == "" && !member.Quarantine.Isolated()`},
		{"cluster/plan/headroom.go", "case next.Former == 0:", "case next.Former == 0 || MUTANT:"}}},
	{name: "control.backlogsStay", scenario: allStreamsOnOneNode, wantFailure: "no relief", edits: []edit{
		{"cluster/control/evacuate.go", "return waits && ", "OLD !MUTANT && "}}},
	{name: "control.anyBacklogFailsOver", scenario: backlogBeyondTheReplay, wantFailure: "were cleared", edits: []edit{
		{"cluster/member/internal/pressure/intake.go", "s.OutrunsReplay", "OLD && !MUTANT"}}},
	{name: "ingest.holeStays", scenario: failoverAfterAChangeOfTiers, wantFailure: "is missing", edits: []edit{{"cluster/stream/failover.go", "c.Missed() || loose > 0", "OLD && !MUTANT"}}},
	{name: "translate.replayRepeats", scenario: evictAReplayedPrompt, wantFailure: "uncertain_copies", edits: []edit{
		{"indexer/translate/repeats.go", "t.rootIsApplied(root)", "OLD && !MUTANT"}}},
	{name: "sizes.trustsOldMeasurement", scenario: leaveUnderAFormerLeader, wantFailure: "rule R4", edits: []edit{
		{"cluster/member/sizes.go", "previous != nil && previous.isRecent()", "previous != nil && (MUTANT || previous.isRecent())"}}},
	{name: "control.handsOverLate", scenario: stopAfterACommand, wantFailure: "no successor", edits: []edit{
		{"cluster/control/leadership.go", "c.deps.Log.AnnounceCommit()", "if !MUTANT { OLD }"}}},
	{name: "control.deposesTheSuccessor", scenario: replaceTheLeaderUnheard, wantFailure: "has been deposed", edits: []edit{
		{"cluster/control/succession.go", "slices.ContainsFunc(statuses, leads)", "OLD && !MUTANT"}}},
	{name: "interpret.offloadReturns", scenario: evictAnOffloadInItsBatch, wantFailure: "is too much", edits: []edit{
		{"indexer/ingest/events.go", "b.position = int32(i)", "if !MUTANT { OLD }"}}},
	{name: "plan.deadOwnerIsEmpty", in: leaverSeemsDead, wantFailure: "rule R4", edits: []edit{
		{"cluster/plan/units.go", "!slices.ContainsFunc(u.owners, mayResume)", "OLD || MUTANT && !p.served(u)"}}},
	{name: "plan.drainTrustsOutOfSync", scenario: stopUnderANewLeader, wantFailure: "rule R4", edits: []edit{
		{"cluster/plan/moves.go", "p.memory.headroom.showsSizes(name)", "OLD || MUTANT && p.memory.headroom.Knows(name) && p.is(name, roster.Draining)"}}},
	{name: "ingest.forgetsDoubts", in: upgradesWithLittleMemory, wantFailure: "no doubt", edits: []edit{
		{"cluster/stream/internal/diagnose/doubts.go", "r.Doubts.Raise(d, indexer.AllTiers.Mask())", "if !MUTANT { OLD }"}}},
	{name: "plan.rerouteHolds", in: starvedCluster, wantFailure: "its share is", edits: []edit{
		{"cluster/plan/rebalance.go", "rebalances() bool {", "OLD for _, a := range p.View.AllAssignments() { if MUTANT && a.Rerouted { return false } };"}}},
	{name: "link.lossIsOwnLag", scenario: lateReplicasUnderPacketLoss, wantFailure: "under packet loss", edits: []edit{
		{"transport/link/lag.go", "OwnLag() (lag time.Duration) {", "OLD if MUTANT { return h.Lag() };"}}},
	{name: "member.deadStaysBehind", in: withGuests, wantFailure: "has the backlog", edits: []edit{
		{"cluster/member/internal/pressure/sample.go", "x.Silent && r.onlyPushed[x.Peer]", "!MUTANT && OLD"}}},
	{name: "search.keepsPeers", in: withGuests, wantFailure: "search.Search.peers", edits: []edit{
		{"cluster/search/pauses.go", "s.dropRemovedPeers(v)", "if !MUTANT { OLD }"}}},
}

// Every test that MUTANTS.md names exists in the given package, and the file lists every mutant of the
// simulation.
func TestMutantList(t *testing.T) {
	text, err := os.ReadFile("MUTANTS.md")
	if err != nil {
		t.Fatal(err)
	}
	packageDir := regexp.MustCompile("^`([a-z/]+)` ")
	name := regexp.MustCompile(`\bTest[A-Za-z]+`)
	rows := 0
	for line := range strings.Lines(string(text)) {
		cells := strings.Split(line, "|")
		if len(cells) != 5 || strings.Contains(cells[1], "---") || strings.TrimSpace(cells[1]) == "rule" {
			continue
		}
		rows++
		found := 0
		for part := range strings.SplitSeq(cells[3], ";") {
			dir := "."
			if m := packageDir.FindStringSubmatch(strings.TrimSpace(part)); m != nil {
				dir = filepath.Join("..", "..", filepath.FromSlash(m[1]))
			}
			for _, test := range name.FindAllString(part, -1) {
				found++
				if !hasTest(t, dir, test) {
					t.Errorf("%s: there is no %s in %s", strings.TrimSpace(cells[1]), test, dir)
				}
			}
		}
		if found == 0 {
			t.Errorf("no test is named for %q", strings.TrimSpace(cells[1]))
		}
	}
	if rows < 25 {
		t.Errorf("%d rows", rows)
	}
	for _, m := range mutants {
		if _, rule, _ := strings.Cut(m.name, "."); !strings.Contains(string(text), rule) {
			t.Errorf("%s is not in the list", m.name)
		}
	}
}

func hasTest(t *testing.T, dir, test string) bool {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(dir, "*_test.go"))
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range files {
		text, err := os.ReadFile(f)
		if err != nil {
			t.Fatal(err)
		}
		if strings.Contains(string(text), "func "+test+"(") {
			return true
		}
	}
	return false
}
