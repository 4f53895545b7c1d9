package control

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/roster"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// pace scripts one member's reports.
type pace struct {
	cause          string
	input          uint64 // bytes per round
	replayed       uint64 // further bytes per round, from replays
	waiting        bool   // its stream has a backlog
	utilization    float64
	silent, queued bool
	loading        bool
	throttled      bool
	failsTest      bool // of its bandwidth
}

var (
	keepsUp  = pace{input: 100}
	slowCard = pace{cause: "network", input: 40}
)

// quarantineRounds runs one health check per second. The only partition is on the first two members.
type quarantineRounds struct {
	*rounds
	totals   map[string]uint64
	replayed map[string]uint64
	tests    int // of bandwidth
}

func newQuarantineRounds(t *testing.T, members ...string) *quarantineRounds {
	r := &quarantineRounds{rounds: newRounds(t, members...), totals: map[string]uint64{}, replayed: map[string]uint64{}}
	for _, m := range members[:2] {
		r.do(state.Command{Begin: &state.Begin{Moves: []state.Move{{To: m}}}})
	}
	r.run(10*time.Second, nil)
	return r
}

// run returns the changes as "second:member:step", where the step of the full share is "-".
func (r *quarantineRounds) run(d time.Duration, paces map[string]pace) (changes []string) {
	for second := 1; second <= int(d.Seconds()); second++ {
		v := r.s.View()
		var replies []reply
		for _, m := range v.Members {
			p, scripted := paces[m.Name]
			if !scripted || p.cause == "network" && m.Quarantine.Share() <= 0.25 { // that card carries a quarter of the streams
				p = keepsUp
			}
			r.totals[m.Name] += p.input
			r.replayed[m.Name] += p.replayed
			in := Intake{
				Cause:       p.cause,
				Utilization: p.utilization,
				Queued:      p.queued,
				Loading:     p.loading,
				Throttled:   p.throttled,
				Replayed:    r.replayed[m.Name],
				Sources:     []SourceIntake{{Bytes: r.totals[m.Name], Waiting: p.waiting}},
			}
			a := r.responding(m, in)
			if p.silent {
				a = reply{member: m, err: errSilent, slow: true}
			}
			replies = append(replies, a)
		}
		r.observe(replies)
		if m, due := r.roster.DueForBandwidthTest(); due {
			r.tests++
			r.roster.NoteBandwidth(m, !paces[m.Name].failsTest)
		}
		for _, cmd := range r.decide() {
			c := cmd.Quarantine
			if c == nil {
				continue
			}
			changes = append(changes, fmt.Sprintf("%d:%s:%s", second, c.Member, map[bool]string{true: "-", false: fmt.Sprint(c.To.Step)}[c.To.IsZero()]))
		}
	}
	return changes
}

func (r *quarantineRounds) want(what string, got []string, want ...string) {
	r.t.Helper()
	if !slices.Equal(got, want) {
		r.t.Errorf("%s: changes %q, want %q", what, got, want)
	}
}

func TestWhoIsQuarantined(t *testing.T) {
	busy := pace{input: 100, utilization: 0.8}
	replays := pace{input: 100, replayed: 300}
	for what, c := range map[string]struct {
		members string
		paces   map[string]pace
		want    []string
	}{
		"a slow card":                               {"abcd", map[string]pace{"c": slowCard}, []string{"5:c:0"}},
		"too slow to respond":                       {"abcd", map[string]pace{"c": {silent: true}}, []string{"5:c:0"}},
		"a hung disk at full input":                 {"abcd", map[string]pace{"c": {cause: "disk", input: 100}}, []string{"5:c:0"}},
		"a node that a smaller share does not help": {"abcd", map[string]pace{"c": {cause: "cpu", input: 90}}, []string{"21:c:0"}},
		"a stream that is too fast for any node":    {"abcd", map[string]pace{"c": {cause: "cpu", input: 200}}, nil},
		"a throttled node that reads a light load":  {"abcd", map[string]pace{"c": {cause: "cpu", input: 100, throttled: true}}, []string{"5:c:0"}},
		"the same with the busiest stream":          {"abcd", map[string]pace{"c": {cause: "cpu", input: 200, throttled: true}}, []string{"5:c:0"}},
		"a network that is full of replays":         {"abcd", map[string]pace{"c": {cause: "network", input: 40, replayed: 160}}, nil},
		"a slow network with replays":               {"abcd", map[string]pace{"c": {cause: "network", input: 20, replayed: 20}}, []string{"5:c:0"}},
		"the others replay faster":                  {"abcd", map[string]pace{"a": replays, "b": replays, "c": {cause: "cpu", input: 30, replayed: 60}, "d": replays}, []string{"21:c:0"}},
		"all are full":                              {"abcd", map[string]pace{"a": slowCard, "b": slowCard, "c": slowCard, "d": slowCard}, nil},
		"half are slow":                             {"abcd", map[string]pace{"c": slowCard, "d": slowCard}, nil},
		"the others are nearly full":                {"abcd", map[string]pace{"a": busy, "b": busy, "c": slowCard, "d": busy}, nil},
		"one of two":                                {"ab", map[string]pace{"b": slowCard}, nil},
		"two of five":                               {"abcde", map[string]pace{"d": slowCard, "e": slowCard}, []string{"5:d:0", "5:e:0"}},
		"both replicas' nodes are slow":             {"abcde", map[string]pace{"a": slowCard, "b": slowCard}, []string{"5:a:0", "5:b:1"}},
	} {
		var members []string
		for _, m := range c.members {
			members = append(members, string(m))
		}
		r := newQuarantineRounds(t, members...)
		r.want(what, r.run(50*time.Second, c.paces), c.want...)
	}
}

// The backlog shows that the node's own load may have made its timers late. That load would fill the next node too.
func TestThrottledNodeWithABacklogIsJudgedByItsSpeed(t *testing.T) {
	r := newQuarantineRounds(t, "a", "b", "c", "d")
	full := pace{cause: "cpu", input: 200, throttled: true, waiting: true}
	if got := r.run(50*time.Second, map[string]pace{"c": full}); slices.ContainsFunc(got, func(change string) bool { return strings.HasSuffix(change, ":0") }) {
		t.Errorf("changes %q", got)
	}
}

func TestShortBacklogsQuarantineNoNode(t *testing.T) {
	r := newQuarantineRounds(t, "a", "b", "c")
	for range 20 {
		r.want("behind for 4 s", append(r.run(4*time.Second, map[string]pace{"c": slowCard}), r.run(2*time.Second, nil)...))
	}
}

func TestLoadingAWarmFleetQuarantinesNoNode(t *testing.T) {
	r := newQuarantineRounds(t, "a", "b", "c")
	loads := map[string]pace{"c": {cause: "cpu", input: 10, loading: true}}
	r.want("while it loads", r.run(5*time.Minute, loads))
	r.want("a load that never ends", r.run(10*time.Second, loads), "6:c:0")
	r = newQuarantineRounds(t, "a", "b", "c")
	r.want("a hung disk", r.run(10*time.Second, map[string]pace{"c": {cause: "disk", loading: true}}), "5:c:0")
}

func TestReplaySparesOnlyAFastNodeItsShare(t *testing.T) {
	for what, c := range map[string]struct {
		pace    pace
		reduced bool
	}{
		"it replays faster than the others read": {pace{cause: "network", input: 100, replayed: 60}, false},
		"it replays, and reads about as much":    {pace{cause: "network", input: 50, replayed: 60}, true},
		"it reads more, but only live events":    {pace{cause: "network", input: 160}, true},
	} {
		r := newQuarantineRounds(t, "a", "b", "c", "d")
		c.pace.waiting = true
		r.run(15*time.Second, map[string]pace{"a": {input: 100, replayed: 50}, "c": c.pace})
		if share := r.rights()["c"].Share; (share < 1) != c.reduced {
			t.Errorf("%s: its share is %v", what, share)
		}
	}
}

func TestBytesBeforeTheFirstReportAreNoSpeed(t *testing.T) {
	r := &quarantineRounds{rounds: newRounds(t, "a", "b", "c"), totals: map[string]uint64{}, replayed: map[string]uint64{"c": 1 << 40}}
	r.want("a slow node", r.run(20*time.Second, map[string]pace{"c": slowCard}), "5:c:0")

	r = newQuarantineRounds(t, "a", "b", "c")
	r.roster.SetLeading(false)
	r.replayed["c"] += 1 << 40
	r.totals["c"] += 1 << 40
	r.roster.SetLeading(true)
	r.want("under a former leader", r.run(20*time.Second, map[string]pace{"c": slowCard}), "5:c:0")
}

func TestLosingStreamsIsNoSlowness(t *testing.T) {
	for _, c := range []struct {
		lost int
		then pace
		want string
	}{
		{2, slowCard, "1:c:0"},
		{3, slowCard, "6:c:0"},
		{3, pace{cause: "disk"}, "1:c:0"},
	} {
		r := newQuarantineRounds(t, "a", "b", "c", "d")
		var sources []uint64
		for i := range 10 {
			r.do(state.Command{Register: &state.Registration{Node: "c", Registration: catalog.Registration{
				Worker: fmt.Sprint(i), Group: catalog.GroupKey{Model: "m"}, BlockSize: 16, Endpoint: "tcp://w:1",
			}}})
			sources = append(sources, r.s.Index())
		}
		r.want("while it is only full", r.run(8*time.Second, map[string]pace{"c": {cause: "network", input: 100}}))
		for _, source := range sources[:c.lost] {
			r.do(state.Command{Assign: &state.Assign{Source: source, Node: "a", Over: source}})
		}
		r.want(fmt.Sprintf("after it lost %d streams", c.lost), r.run(10*time.Second, map[string]pace{"c": c.then}), c.want)
	}
}

func TestReturnHasStepsAndABackoff(t *testing.T) {
	r := newQuarantineRounds(t, "a", "b", "c", "d")
	slow := map[string]pace{"c": slowCard}
	r.want("while the card passes its test, but stays slow", r.run(12*time.Minute, slow),
		"5:c:0", "65:c:1", "76:c:2", "87:c:3", "88:c:0", "328:c:1", "339:c:2", "350:c:3", "351:c:0", "711:c:1")
	r.want("once it is repaired", r.run(10*time.Minute, nil), "2:c:2", "13:c:3", "24:c:4", "35:c:-")
	r.want("much later", r.run(70*time.Second, slow), "5:c:0", "65:c:1")
}

func TestMemberWithoutBandwidthGetsNoWork(t *testing.T) {
	r := newQuarantineRounds(t, "a", "b", "c", "d")
	slow := map[string]pace{"c": {cause: "network", input: 40, failsTest: true}}
	r.want("while it fails the test", r.run(5*time.Minute, slow), "5:c:0")
	if r.tests < 20 || r.tests > 30 || !r.rights()["c"].LacksBandwidth {
		t.Errorf("after %d tests, its rights are %+v", r.tests, r.rights()["c"])
	}
	r.want("once it is repaired", r.run(time.Minute, nil), "7:c:1", "18:c:2", "29:c:3", "40:c:4", "51:c:-")
	if r.rights()["c"].LacksBandwidth {
		t.Error("it still lacks bandwidth")
	}
	r.want("when it is slow again", r.run(5*time.Minute, slow), "5:c:0")
}

func TestFailedBandwidthTestsHoldAMemberOnlyForTheLongestBackoff(t *testing.T) {
	r := newQuarantineRounds(t, "a", "b", "c", "d")
	r.run(10*time.Second, map[string]pace{"c": slowCard})
	repaired := map[string]pace{"c": {input: 100, failsTest: true}}
	r.want("behind a slow leader", r.run(7*time.Minute, repaired), "355:c:1", "366:c:2", "377:c:3", "388:c:4", "399:c:-")
}

func TestBandwidthIsTestedOnlyIfItWasTheCause(t *testing.T) {
	r := newQuarantineRounds(t, "a", "b", "c", "d")
	r.run(10*time.Second, map[string]pace{"c": {cause: "cpu", input: 40}})
	r.want("after a lack of CPU", r.run(time.Minute, map[string]pace{"c": {input: 100, failsTest: true}}), "55:c:1")
}

func TestMemberWithoutBandwidthDelaysNoOtherTest(t *testing.T) {
	r := newQuarantineRounds(t, "a", "b", "c", "d", "e")
	paces := map[string]pace{"d": {cause: "network", input: 40, failsTest: true}, "e": slowCard}
	r.want("one passes", r.run(70*time.Second, paces), "5:d:0", "5:e:0", "66:e:1")
}

func TestQuarantineEndsWhenTheClusterNeedsTheMember(t *testing.T) {
	r := newQuarantineRounds(t, "a", "b", "c", "d")
	r.run(10*time.Second, map[string]pace{"a": slowCard})
	r.gossip["b"] = roster.Sighting{}
	r.want("the other replica's node dies", r.run(time.Second, nil), "1:a:-")

	r = newQuarantineRounds(t, "a", "b", "c", "d")
	r.run(10*time.Second, map[string]pace{"c": slowCard})
	full := pace{cause: "cpu", input: 120}
	r.want("the others have no room after all", r.run(21*time.Second, map[string]pace{"a": full, "b": full}), "21:c:-")
	r.want("it is not tried again soon", r.run(6*time.Minute, map[string]pace{"c": slowCard}), "360:c:0")
}

func TestEvacuation(t *testing.T) {
	r := newQuarantineRounds(t, "a", "b", "c")
	rates := streamRates{movable: map[uint64]bool{}, noReplay: map[uint64]bool{}}
	var plan []state.Command
	add := func(name, replay string, current bool) uint64 {
		r.do(state.Command{Register: &state.Registration{Node: "c", Registration: catalog.Registration{
			Worker: name, Group: catalog.GroupKey{Model: "m"}, BlockSize: 16, Endpoint: "tcp://w:1", ReplayEndpoint: replay,
		}}})
		rates.movable[r.s.Index()] = current
		plan = append(plan, state.Command{Assign: &state.Assign{Source: r.s.Index(), Node: "a"}})
		return r.s.Index()
	}
	first := add("1", "tcp://w:2", false)
	second := add("2", "tcp://w:2", true)
	third := add("3", "tcp://w:2", false)
	current := add("current", "", true)
	late := add("late", "", false)
	silent := add("silent", "tcp://w:2", true)
	rates.noReplay[silent] = true
	r.do(state.Command{Quarantine: &state.SetQuarantine{Member: "c", Boot: 1, To: state.Quarantine{Cause: "cpu"}}})
	e := func() evacuation { return evacuation{r.s.View(), r.rights(), &rates} }
	want := func(when string, plan []state.Command, failovers, handovers []uint64) {
		t.Helper()
		sources := func(cmds []state.Command) (out []uint64) {
			for _, c := range cmds {
				out = append(out, c.Assign.Source)
			}
			return out
		}
		if f, h := e().split(plan); !slices.Equal(sources(f), failovers) || !slices.Equal(sources(h), handovers) {
			t.Errorf("%s: failovers %v and handovers %v, want %v and %v", when, sources(f), sources(h), failovers, handovers)
		}
	}
	want("at first", plan, []uint64{first, second}, []uint64{current, silent})
	r.do(plan[0])
	want("while the receiver replays one", plan[1:], []uint64{second}, []uint64{current, silent})
	want("when the others have left", plan[4:5], nil, []uint64{late})

	for _, source := range []uint64{third, current} {
		r.do(state.Command{Handover: &state.AdvanceHandover{Source: source, AssignmentEpoch: source, Step: state.HandoverOffer, To: "b"}})
	}
	if got := e().withdrawOffers(); len(got) != 1 || got[0].Handover.Source != third {
		t.Errorf("withdrawn offers: %+v", got)
	}
}

// c is not quarantined, because it is no slower than the others. It only has too many streams.
func TestBacklogsOfASlowMemberFailOver(t *testing.T) {
	r := newQuarantineRounds(t, "a", "b", "c")
	var intake Intake
	add := func(name, replay string, s SourceIntake) uint64 {
		r.do(state.Command{Register: &state.Registration{Node: "c", Registration: catalog.Registration{
			Worker: name, Group: catalog.GroupKey{Model: "m"}, BlockSize: 16, Endpoint: "tcp://w:1", ReplayEndpoint: replay,
		}}})
		s.ID = r.s.Index()
		intake.Sources = append(intake.Sources, s)
		return s.ID
	}
	late := []uint64{
		add("1", "tcp://w:2", SourceIntake{Waiting: true}),
		add("2", "tcp://w:2", SourceIntake{Waiting: true}),
		add("3", "tcp://w:2", SourceIntake{Waiting: true}),
	}
	current := add("current", "tcp://w:2", SourceIntake{})
	add("without replay", "", SourceIntake{Waiting: true})
	add("silent", "tcp://w:2", SourceIntake{Waiting: true, NoReplay: true})
	add("would lose blocks", "tcp://w:2", SourceIntake{Waiting: true, Fixed: true})
	var rates streamRates
	c, _ := r.s.View().Member("c")
	rates.observe(time.Now(), r.s.View(), []reply{r.responding(c, intake)})

	e := func(states roster.States) evacuation {
		rights := r.rights()
		rights["c"] = roster.RightsOf(c, states)
		return evacuation{r.s.View(), rights, &rates}
	}
	wantMovable := func(when string, states roster.States, want ...uint64) {
		t.Helper()
		movable := e(states).withOverdue(rates.movable)
		got := slices.DeleteFunc(slices.Sorted(maps.Keys(movable)), func(id uint64) bool { return !movable[id] })
		if !slices.Equal(got, want) {
			t.Errorf("%s: %v are movable, want %v", when, got, want)
		}
	}
	const slow = roster.Backlogged | roster.Slow
	wantMovable("while a stream can be handed over", slow, current)
	r.do(state.Command{Handover: &state.AdvanceHandover{Source: current, AssignmentEpoch: current, Step: state.HandoverOffer, To: "b"}})
	wantMovable("during a passing backlog", roster.Backlogged, current)
	wantMovable("when the backlog stays", slow, append(late, current)...)

	var plan []state.Command
	for _, source := range late {
		plan = append(plan, state.Command{Assign: &state.Assign{Source: source, Node: "a"}})
	}
	if failovers, rest := e(slow).split(plan); len(failovers) != minReplays || len(rest) > 0 {
		t.Errorf("%d failovers and %d handovers, want %d and none", len(failovers), len(rest), minReplays)
	}
	r.do(plan[0])
	r.do(state.Command{Assign: &state.Assign{Source: late[0], Node: "c"}})
	wantMovable("after a stream has returned", slow, late[1], late[2], current)
}

func TestSlowMemberThatLeavesIsEvacuated(t *testing.T) {
	r := newQuarantineRounds(t, "a", "b")
	r.do(state.Command{Leave: new("b")})
	r.run(10*time.Second, nil)
	if r.rights()["b"].Evacuated() {
		t.Error("a member that keeps up must hand over")
	}
	r.run(5*time.Second, map[string]pace{"b": slowCard})
	if !r.rights()["b"].Evacuated() {
		t.Error("its streams wait for it")
	}
}

func TestReturnWaitsWhileWorkIsQueued(t *testing.T) {
	queued := map[string]pace{"d": {input: 25, queued: true}}
	for _, later := range []struct {
		after  int // half minutes, each of which has one report of a queue
		paces  map[string]pace
		within time.Duration
	}{{5, nil, 70 * time.Second}, {10, queued, 2 * time.Minute}} {
		r := newQuarantineRounds(t, "a", "b", "c", "d")
		r.run(10*time.Second, map[string]pace{"d": slowCard})
		changes := r.run(70*time.Second, queued)
		for range later.after - 2 {
			changes = slices.Concat(changes, r.run(time.Second, queued), r.run(29*time.Second, nil))
		}
		if len(changes) != 1 {
			t.Errorf("want only the replicas to return: %v", changes)
		}
		if changes := r.run(later.within, later.paces); len(changes) != 4 {
			t.Errorf("want the remaining steps within %v: %v", later.within, changes)
		}
	}
}

func TestRecoveredMemberYieldsItsPlace(t *testing.T) {
	for _, slowFor := range []time.Duration{10 * time.Second, 40 * time.Second, 100 * time.Second} {
		r := newQuarantineRounds(t, "a", "b", "c", "d")
		r.run(slowFor, map[string]pace{"c": slowCard})
		r.run(10*time.Second, nil)
		r.want("another member turns slow", r.run(30*time.Second, map[string]pace{"d": slowCard}), "5:c:-", "5:d:0")
	}
}

func TestAbandonedQuarantineBlocksNoOtherMember(t *testing.T) {
	r := newQuarantineRounds(t, "a", "b", "c", "d")
	full := pace{cause: "cpu", input: 120}
	r.run(10*time.Second, map[string]pace{"c": slowCard})
	r.run(21*time.Second, map[string]pace{"a": full, "b": full})
	r.want("another member turns slow", r.run(30*time.Second, map[string]pace{"d": slowCard}), "5:d:0")
}
