package control

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/admission"
	"github.com/kvcluster/kvcluster/cluster/internal/roster"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/transport/link"
)

// rounds drives the health check of leader "a" with scripted responses.
type rounds struct {
	t         *testing.T
	s         *state.State
	roster    *roster.Roster
	now       time.Time
	gossip    map[string]roster.Sighting // a missing member is alive
	slow      bool                       // see Pressure.Slow
	congested bool                       // see Pressure.UnderPressure
}

func newRounds(t *testing.T, members ...string) *rounds {
	r := &rounds{t: t, s: state.New(), now: time.Unix(1e9, 0), gossip: map[string]roster.Sighting{}}
	r.roster = roster.New(roster.Config{Period: 5 * time.Second, Grace: time.Hour}, r.now)
	r.do(state.Command{Bootstrap: &state.BootstrapConfig{ClusterID: "c", Partitions: 1, Replicas: 1}, Protocol: state.LowestProtocol})
	for _, m := range members {
		r.do(state.Command{Introduce: &state.Member{Name: m, ServerID: "id-" + m, Boot: 1, Link: m + ":7948"}})
	}
	return r
}

func (r *rounds) do(c state.Command) {
	r.t.Helper()
	if err := r.s.Apply(r.s.Index()+1, c).Err(); err != nil {
		r.t.Fatal(err)
	}
}

func (r *rounds) rights() map[string]roster.Rights {
	r.roster.Follow(r.now, r.s.View(), func(m state.Member) roster.Sighting {
		if seen, scripted := r.gossip[m.Name]; scripted {
			return seen
		}
		return roster.Sighting{Alive: true, Boot: m.Boot}
	})
	return r.roster.Rights()
}

// round lets a second pass, and returns the commands that the replies cause.
func (r *rounds) round(replies []reply) []state.Command {
	r.observe(replies)
	return r.decide()
}

func (r *rounds) observe(replies []reply) {
	r.now = r.now.Add(time.Second)
	r.rights()
	r.roster.Observe(roster.Round{Began: r.now, Commit: r.s.Index(), UnderPressure: r.congested, Reports: reportsOf(replies)})
}

func (r *rounds) decide() (cmds []state.Command) {
	for range r.s.View().Members {
		for _, c := range r.roster.Decide(func(string) bool { return true }) {
			r.do(c.Command)
			cmds = append(cmds, c.Command)
		}
		r.rights()
	}
	return cmds
}

// responding returns the reply of a member that passes the health check.
func (r *rounds) responding(m state.Member, in Intake) reply {
	return reply{member: m, status: status{ServerID: m.ServerID, Member: true, Applied: r.s.Index(), Intake: in}}
}

const (
	stuckRounds        = 5
	joiningStuckRounds = 20
)

var errSilent = errors.New("silent")

// stuckAfter runs rounds until the set of stuck members changes. It returns the number of rounds and the
// stuck members' names. respond supplies each member's status or RPC error.
func (r *rounds) stuckAfter(respond func(m state.Member) (status, error)) (n int, requester string) {
	r.t.Helper()
	for n = 1; n <= 20*stuckRounds; n++ {
		var replies []reply
		for _, m := range r.s.View().Members {
			st, err := respond(m)
			st.ServerID = m.ServerID
			replies = append(replies, reply{m, st, err, r.slow})
		}
		if slices.ContainsFunc(r.round(replies), func(c state.Command) bool { return c.Stuck != nil }) {
			break
		}
	}
	for _, m := range r.s.View().Members {
		if m.Stuck != "" {
			requester += m.Name
		}
	}
	return n, requester
}

func TestHealthCheck(t *testing.T) {
	r := newRounds(t, "a", "b", "c")
	well := func(state.Member) (status, error) { return status{Applied: r.s.Index(), Member: true}, nil }
	failing := func(err error, names ...string) func(m state.Member) (status, error) {
		return func(m state.Member) (status, error) {
			if slices.Contains(names, m.Name) {
				return status{}, err
			}
			return well(m)
		}
	}
	silent := func(names ...string) func(m state.Member) (status, error) { return failing(errSilent, names...) }
	// stopped simulates member b no longer applying the log after index i.
	stopped := func(i uint64, knows bool) func(m state.Member) (status, error) {
		return func(m state.Member) (status, error) {
			if m.Name == "b" {
				return status{Applied: i, Member: knows}, nil
			}
			return well(m)
		}
	}
	want := func(what string, rounds int, stuck string) func(int, string) {
		return func(n int, requester string) {
			t.Helper()
			if n != rounds || requester != stuck {
				t.Errorf("%s: after %d rounds %q are stuck, want %d, %q", what, n, requester, rounds, stuck)
			}
		}
	}
	never := 20*stuckRounds + 1
	want("all is well", never, "")(r.stuckAfter(well))
	excused := stuckRounds + int(admission.MaxExtension/time.Second)
	want("too busy to say", excused, "bc")(r.stuckAfter(failing(fmt.Errorf("call: %w", link.ErrBusy), "b", "c")))
	want("no longer busy", stuckRounds, "")(r.stuckAfter(well))
	r.slow = true
	want("a congested member", excused, "b")(r.stuckAfter(silent("b")))
	want("its return", stuckRounds, "")(r.stuckAfter(well))
	want("a hung disk, which congestion does not excuse", stuckRounds, "b")(r.stuckAfter(func(m state.Member) (status, error) {
		st, err := well(m)
		if m.Name == "b" {
			st.Intake.Cause = "disk"
		}
		return st, err
	}))
	want("its return", stuckRounds, "")(r.stuckAfter(well))
	r.slow = false
	want("a blocked port", stuckRounds, "b")(r.stuckAfter(silent("b")))
	want("an open port", stuckRounds, "")(r.stuckAfter(well))
	r.congested = true
	want("a silent member of a congested leader", excused, "b")(r.stuckAfter(silent("b")))
	want("its return", stuckRounds, "")(r.stuckAfter(well))
	r.congested = false
	want("a leader that nobody answers judges nobody", never, "")(r.stuckAfter(silent("b", "c")))
	if !r.roster.Isolated() {
		t.Error("it does not know that it is cut off itself")
	}
	var at uint64
	for at != r.s.Index() { // until the congested member has its full share again
		at = r.s.Index()
		want("a recovery", never, "")(r.stuckAfter(well))
	}
	want("nothing is decided, so nobody need follow", never, "")(r.stuckAfter(stopped(at, true)))
	r.do(state.Command{Leave: new("c")})
	if n, requester := r.stuckAfter(stopped(at, true)); requester != "b" || n > stuckRounds+1 {
		t.Errorf("a full disk: after %d rounds %q are stuck", n, requester)
	}
	want("room on the disk", stuckRounds, "")(r.stuckAfter(well))
	r.do(state.Command{Introduce: &state.Member{Name: "b", ServerID: "id-b", Boot: 2}})
	want("a process that has just come in and not heard of it", joiningStuckRounds, "b")(r.stuckAfter(stopped(0, false)))
}

func TestUnready(t *testing.T) {
	r := newRounds(t, "a", "b", "c")
	round := func(unreached map[string][]string) {
		var replies []reply
		for _, m := range r.s.View().Members {
			replies = append(replies, reply{member: m, status: status{ServerID: m.ServerID, Member: true, Unreached: unreached[m.Name]}})
		}
		r.round(replies)
	}
	expect := func(when string, want map[string]int) {
		t.Helper()
		got := map[string]int{}
		for name, has := range r.rights() {
			if has.Unready > 0 {
				got[name] = has.Unready
			}
		}
		if !maps.Equal(got, want) {
			t.Errorf("%s: %v, want %v", when, got, want)
		}
	}
	expect("a new leader prefers no member", map[string]int{"a": 3, "b": 3, "c": 3})
	round(nil)
	expect("all links open", nil)

	r.gossip["c"] = roster.Sighting{}
	round(map[string][]string{"a": {"c"}})
	expect("a link to a dead member", nil)

	r.gossip["c"] = roster.Sighting{Alive: true, Boot: 2}
	expect("c loads its snapshot", map[string]int{"a": 1, "c": 4})
	r.do(state.Command{Introduce: &state.Member{Name: "c", ServerID: "id-c", Boot: 2}})
	expect("c is introduced", map[string]int{"a": 1, "c": 3})
	round(map[string][]string{"b": {"c"}, "c": {"b"}})
	expect("one link is late", map[string]int{"b": 1, "c": 1})
	round(nil)
	expect("c is back", nil)
}

func TestIdleSourcesAreReportedAfterEachCommitAndEveryTenthRound(t *testing.T) {
	var h healthCheck
	for round := range 30 {
		commit := uint64(1 + min(round/13, 1))
		if full, want := h.begin(time.Now(), commit) == fullStatus, round == 0 || round == 10 || round == 13 || round == 23; full != want {
			t.Errorf("round %d: full status %t", round, full)
		}
	}
}
