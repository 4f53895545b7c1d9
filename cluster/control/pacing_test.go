package control

import (
	"math"
	"slices"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/admission"
	"github.com/kvcluster/kvcluster/cluster/internal/roster"
	"github.com/kvcluster/kvcluster/cluster/plan"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// reliefRounds reports once per second for members a and b. Source 1 is on a.
type reliefRounds struct {
	pacing
	roster *roster.Roster
	now    time.Time
	view   *state.View
}

func newReliefRounds() *reliefRounds {
	r := &reliefRounds{now: time.Unix(1e9, 0), view: &state.View{
		Members:     []state.Member{{Name: "a", ServerID: "a", Phase: state.Active}, {Name: "b", ServerID: "b", Phase: state.Active}},
		Assignments: map[uint64]state.Assignment{1: {Node: "a", AssignmentEpoch: 1}},
	}}
	r.roster = roster.New(roster.Config{Period: 5 * time.Second}, r.now)
	r.after(0)
	r.roster.SetLeading(true)
	return r
}

// after lets time pass without reports.
func (r *reliefRounds) after(d time.Duration) plan.Streams {
	r.now = r.now.Add(d)
	r.roster.Follow(r.now, r.view, func(m state.Member) roster.Sighting { return roster.Sighting{Alive: true, Boot: m.Boot} })
	r.follow(r.now, r.view, r.roster.Rights())
	r.roster.NoteChange(r.lastChange())
	return r.streams(r.now)
}

func (r *reliefRounds) report(intakes ...Intake) {
	var replies []reply
	for i, in := range intakes {
		m := r.view.Members[i]
		replies = append(replies, reply{member: m, status: status{ServerID: m.ServerID, Intake: in}})
	}
	r.roster.Observe(roster.Round{Began: r.now, Reports: reportsOf(replies)})
	r.observe(r.now, r.view, replies)
	for _, change := range r.roster.Decide(nil) { // only reduced shares are committed, so that no member is quarantined
		if q := change.Command.Quarantine; q != nil && q.To.IsZero() {
			i := slices.IndexFunc(r.view.Members, func(m state.Member) bool { return m.Name == q.Member })
			r.view.Members[i].Reduced = q.Reduced
		}
	}
}

func (r *reliefRounds) run(d time.Duration, a, b Intake) plan.Streams {
	for range d / time.Second {
		r.after(time.Second)
		r.report(a, b)
	}
	return r.after(0)
}

func TestRatesSurvivePausesAndMoves(t *testing.T) {
	r := newReliefRounds()
	report := func(bytes uint64, waiting bool) Intake {
		return Intake{Sources: []SourceIntake{{ID: 1, Bytes: bytes, Waiting: waiting}}}
	}
	want := func(when string, s plan.Streams, movable bool) {
		if math.Round(s.Rates[1]) != 100 || s.Movable[1] != movable {
			t.Errorf("%s: rate %v, movable %v", when, s.Rates[1], s.Movable[1])
		}
	}
	for i := range uint64(11) {
		r.run(time.Second, report(100*i, false), Intake{})
	}
	want("paused", r.run(19*time.Second, report(1000, true), Intake{}), false)
	want("caught up", r.run(time.Second, report(3000, false), Intake{}), true)
	r.view.Assignments[1] = state.Assignment{Node: "b", AssignmentEpoch: 2}
	want("moved", r.run(time.Second, Intake{}, report(9000, false)), true)
	delete(r.view.Assignments, 1)
	if s := r.run(time.Second, Intake{}, Intake{}); len(s.Rates)+len(s.Movable) > 0 {
		t.Errorf("an unregistered source is kept: %+v", s)
	}
}

func TestNewLeaderKnowsTheMeanRateAfterTwoReports(t *testing.T) {
	r := newReliefRounds()
	for i, want := range []float64{0, 100} {
		r.run(time.Second, Intake{Sources: []SourceIntake{{ID: 1, Bytes: uint64(5000 + 100*i)}}}, Intake{})
		if got := r.rates.mean(); got != want {
			t.Errorf("the mean rate after %d reports is %v, want %v", i+1, got, want)
		}
	}
}

func TestSlowMemberGetsASmallerShare(t *testing.T) {
	r := newReliefRounds()
	behind := Intake{Behind: true, Sources: []SourceIntake{{ID: 1, Waiting: true}}}
	if s := r.run(2*time.Second, behind, behind); !s.Behind || !s.Relieving {
		t.Errorf("at first: %+v", s)
	}
	if s := r.run(time.Minute, behind, behind); s.Relieving || r.roster.Rights()["a"].Share != 1 {
		t.Errorf("while all stay behind: %+v", s)
	}
	if s := r.run(10*time.Second, behind, Intake{}); r.roster.Rights()["a"].Share != 0.75 || r.roster.Rights()["b"].Share != 1 || r.roster.Rights()["a"].Streams != roster.Keeps {
		t.Errorf("while one stays behind: %+v", s)
	}
	if s := r.run(time.Minute, Intake{}, Intake{}); r.roster.Rights()["a"].Share != 1 || s.Behind {
		t.Errorf("long afterwards: %+v", s)
	}
}

func TestNewLeaderAddsNoReplicasBeforeMembersReport(t *testing.T) {
	r := newReliefRounds()
	r.report(Intake{})
	if !r.after(0).Relieving {
		t.Error("replicas do not wait for the report of b")
	}
	if r.after(20 * time.Second).Relieving {
		t.Error("a silent member delays replicas for ever")
	}
	if newReliefRounds().run(time.Second, Intake{}, Intake{}).Relieving {
		t.Error("replicas wait although no member is behind")
	}
}

// A member that is only just full reports no backlog.
func TestStreamsPrecedeTheReplicasOfANewMember(t *testing.T) {
	r := newReliefRounds()
	r.run(time.Minute, Intake{}, Intake{})
	r.view.Members = append(r.view.Members, state.Member{Name: "c", Phase: state.Active})
	if !r.after(0).Relieving {
		t.Error("replicas do not wait for the streams")
	}
	if r.streams(r.now.Add(changeWindow)).Relieving {
		t.Error("replicas wait although no stream moves")
	}
}

func TestFluctuatingLoadIsNotChased(t *testing.T) {
	r := newReliefRounds()
	rebalancings := 0
	for range 3600 {
		if s := r.run(time.Second, Intake{}, Intake{}); r.due(r.now, s) {
			r.planned(r.now, !s.Balancing, false)
			if !s.Balancing {
				rebalancings++
			}
		}
	}
	if rebalancings > 16 {
		t.Errorf("%d rebalancings in an hour", rebalancings)
	}
	r.view.Members[1].Boot++
	if !r.due(r.now.Add(time.Second), r.run(time.Second, Intake{}, Intake{})) {
		t.Error("a member that returns waits for the delay")
	}
}

func TestAdvancingHandoversAreNotForced(t *testing.T) {
	r := newRounds(t, "a", "b")
	health := map[string]plan.Health{"a": plan.Alive, "b": plan.Alive}
	step := func(source uint64, step state.HandoverStep) {
		a := r.s.View().Assignments[source]
		r.do(state.Command{Handover: &state.AdvanceHandover{Source: source, AssignmentEpoch: a.AssignmentEpoch, ID: a.Handover.ID, Step: step, To: "b"}})
	}
	var sources []uint64
	for _, name := range []string{"x", "y"} {
		r.do(state.Command{Register: &state.Registration{Node: "a", Registration: catalog.Registration{
			Worker: name, Group: catalog.GroupKey{Model: "m"}, BlockSize: 16, Endpoint: "tcp://w:1",
		}}})
		source := r.s.Index()
		step(source, state.HandoverOffer)
		step(source, state.HandoverRelease)
		sources = append(sources, source)
	}
	var clock handoverDeadlines
	now := time.Now()
	want := func(when string, slow bool, forced int) {
		now = now.Add(handoverTimeout)
		if got := clock.overdue(now, r.s.View(), health, func(string) bool { return slow }); len(got) != forced {
			t.Errorf("%s: %d handovers are forced, want %d", when, len(got), forced)
		}
	}
	want("at first", false, 0)
	want("between slow nodes", true, 0)
	step(sources[0], state.HandoverFinish)
	want("behind one that has finished", false, 0)
	for range admission.MaxExtension / handoverTimeout {
		want("between nodes that stay slow", true, 0)
	}
	want("at the bound", true, 1)
}
