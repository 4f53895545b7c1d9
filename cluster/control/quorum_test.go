package control

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
)

func TestLack(t *testing.T) {
	of := func(names ...string) (out []state.Member) {
		for _, n := range names {
			out = append(out, state.Member{Name: n})
		}
		return out
	}
	for _, c := range []struct {
		q    Quorum
		want string
	}{
		{Quorum{Voters: 1, Alive: 1, Needed: 1, Led: true}, ""},
		{Quorum{Voters: 3, Alive: 2, Needed: 2, Missing: of("c")}, "no Raft leader"},
		{Quorum{Voters: 3, Alive: 1, Needed: 2, Missing: of("b", "c"), Led: true}, "no quorum (1 of 3 voters are reachable, 2 are needed): restart 1 of b, c, or see kvcluster recover"},
		{Quorum{Voters: 3, Needed: 2, Missing: of("b", "c")}, "restart b, c"},
	} {
		if got := c.q.Lack(); c.want == "" && got != "" || !strings.Contains(got, c.want) {
			t.Errorf("%+v: %q, want %q", c.q, got, c.want)
		}
	}
}

// A lone voter of three names the missing voters, both after a restart, when it knows no entry to be
// committed, and after the other two have died.
func TestLoneVoterReportsMissingVoters(t *testing.T) {
	inWorld(t, func(w *world) {
		w.cluster(3)
		w.settle()
		for _, name := range []string{"n0", "n1", "n2"} {
			w.kill(name)
		}
		time.Sleep(detect + time.Second)
		w.node("n1").start()
		time.Sleep(5 * time.Second)
		reason, text, missing := w.ctl("n1").Waiting()
		if reason != WaitingForMajority || !strings.Contains(text, "1 of 3 voters") || !strings.Contains(text, "n0, n2") ||
			len(missing) != 2 || missing[0].Name != "n0" || missing[1].Raft != "n2" {
			t.Errorf("%s, %s, %+v", reason, text, missing)
		}
		w.node("n0").start()
		w.node("n2").start()
		w.settle()
		if q := w.ctl("n1").Quorum(); q.Lack() != "" || q.Alive != 3 {
			t.Errorf("all are back: %+v", q)
		}
		w.kill("n0")
		w.kill("n2")
		time.Sleep(detect + time.Second)
		if q := w.ctl("n1").Quorum(); !strings.Contains(q.Lack(), "n0, n2") {
			t.Errorf("the others died: %q", q.Lack())
		}
	})
}

// A dead member cannot leave, because it would appear to have transferred its data.
func TestDeadMemberCannotLeave(t *testing.T) {
	inWorld(t, func(w *world) {
		w.cluster(3)
		w.settle()
		victim := w.others(w.leader())[0]
		w.kill(victim)
		time.Sleep(detect + time.Second)
		err := w.leader().p().ctl.Leave(w.ctx, victim, nil)
		if !errors.Is(err, ErrDead) || !strings.Contains(err.Error(), "kvcluster remove "+victim) {
			t.Errorf("leave: %v", err)
		}
		if m, ok := w.leader().p().ctl.View().Member(victim); !ok || m.Phase != state.Active {
			t.Errorf("it is %+v", m)
		}
	})
}

// A process that withdraws leaves no member behind, whether it was admitted already or not, and whether
// or not it receives the log.
func TestWithdraw(t *testing.T) {
	for name, after := range map[string]time.Duration{"at once": 0, "being introduced": 25 * time.Millisecond, "a member": 3 * time.Second} {
		for _, noRaft := range []bool{false, true} {
			t.Run(name, func(t *testing.T) {
				inWorld(t, func(w *world) {
					w.cluster(3)
					w.settle()
					added := w.add("n3")
					added.set(func(p *process) {
						p.clusterID = "c"
						p.noRaft = noRaft
					})
					w.connect()
					time.Sleep(after)
					ctx, cancel := context.WithTimeout(w.ctx, 5*time.Second)
					defer cancel()
					if err := added.p().ctl.Withdraw(ctx); err != nil {
						t.Fatal(err)
					}
					if noRaft { // it receives no log entries, so it exits without waiting for its removal
						w.kill("n3")
					}
					w.await("it is no member", 30*time.Second, func() bool {
						_, member := w.leader().p().ctl.View().Member("n3")
						return !member
					})
					if !noRaft {
						w.await("it ends", 10*time.Second, func() bool { return errors.Is(added.p().err, ErrRemoved) })
					}
				})
			})
		}
	}
}

// Withdraw returns a peer's refusal instead of retrying until its context ends.
func TestWithdrawIsRefused(t *testing.T) {
	inWorld(t, func(w *world) {
		w.cluster(2)
		w.settle()
		ctx, cancel := context.WithTimeout(w.ctx, 5*time.Second)
		defer cancel()
		if err := w.leader().p().ctl.Withdraw(ctx); !errors.Is(err, ErrNeeded) && !errors.Is(err, ErrMajority) {
			t.Errorf("the only voter withdraws: %v", err)
		}
	})
}
