package control

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvcluster/kvcluster/cluster/state"
)

func TestLeaveDrainsAndGoes(t *testing.T) {
	inWorld(t, func(w *world) {
		w.cluster(4)
		for i := range 8 {
			w.register("n0", 1000+i)
		}
		w.settle()
		leader := w.leader() // the leader must also transfer leadership
		var seen []Progress
		ctx, cancel := context.WithTimeout(w.ctx, 2*time.Minute)
		defer cancel()
		if err := leader.p().ctl.Leave(ctx, leader.name, func(p Progress) { seen = append(seen, p) }); err != nil {
			t.Fatal(err)
		}
		servers, err := w.leader().p().log.Servers()
		if err != nil {
			t.Fatal(err)
		}
		for _, s := range servers {
			if string(s.ID) == leader.serverID && s.Voter {
				t.Error("it is no member any more and still votes")
			}
		}
		if len(seen) < 3 || seen[0].Partitions == 0 {
			t.Errorf("progress %v", seen)
		}
		for _, m := range w.leader().p().ctl.Members() {
			if m.Name == leader.name {
				t.Errorf("it has left, and is listed as %s", m.Condition)
			}
		}
		w.await("the process that left ends", 10*time.Second, func() bool { return errors.Is(leader.p().err, ErrRemoved) })
		w.settle()
		if w.leader() == leader {
			t.Error("it still leads")
		}
		if err := w.leader().p().ctl.Leave(ctx, "n9", nil); !errors.Is(err, ErrNotMember) {
			t.Errorf("leave of nobody: %v", err)
		}
	})
}

// Leave returns even if the member has rejoined before Leave observes the removal.
func TestLeaveMeetsReturn(t *testing.T) {
	inWorld(t, func(w *world) {
		w.cluster(4)
		leader := w.leader()
		name := w.others(leader)[0]
		ctx, cancel := context.WithTimeout(w.ctx, 2*time.Minute)
		defer cancel()
		back := false
		err := leader.p().ctl.Leave(ctx, name, func(Progress) {
			if back {
				return
			}
			w.await("it leaves", time.Minute, func() bool { return errors.Is(w.node(name).p().err, ErrLeft) })
			w.kill(name)
			w.node(name).start()
			w.settle()
			back = true
		})
		if err != nil || !back {
			t.Errorf("leave: %v, back: %t", err, back)
		}
		if m, ok := leader.p().ctl.View().Member(name); !ok || m.Phase != state.Active {
			t.Errorf("after its return: %+v", m)
		}
	})
}

// Members can leave until one remains. The last one cannot leave.
func TestLeaveToOne(t *testing.T) {
	inWorld(t, func(w *world) {
		w.cluster(3)
		w.register("n0", 1)
		ctx, cancel := context.WithTimeout(w.ctx, 5*time.Minute)
		defer cancel()
		for _, name := range []string{"n0", "n1"} {
			if err := w.ctl(name).Leave(ctx, name, nil); err != nil {
				t.Fatal(err)
			}
			w.await("it ends", 10*time.Second, func() bool { return w.node(name).p().err != nil })
			w.settle()
		}
		if err := w.ctl("n2").Leave(ctx, "n2", nil); !errors.Is(err, state.ErrRefused) {
			t.Errorf("the last member leaves: %v", err)
		}
	})
}

func TestRemove(t *testing.T) {
	inWorld(t, func(w *world) {
		w.cluster(4)
		w.register("n0", 1)
		w.settle()
		ctx, cancel := context.WithTimeout(w.ctx, 5*time.Minute)
		defer cancel()
		if err := w.ctl("n0").Remove(ctx, "n3", false); !errors.Is(err, ErrAlive) {
			t.Errorf("removal of a member that is alive: %v", err)
		}
		w.kill("n3")
		time.Sleep(detect + time.Second)
		if err := w.ctl("n1").Remove(ctx, "n3", false); err != nil {
			t.Fatal(err)
		}
		w.settle()
		if err := w.ctl("n0").Remove(ctx, "n2", true); err != nil {
			t.Fatal(err)
		}
		w.await("the removed process ends", 10*time.Second, func() bool { return errors.Is(w.node("n2").p().err, ErrRemoved) })
		w.settle()
		w.kill("n2")
		w.node("n2").start() // a new process rejoins with an empty index
		w.settle()
		if _, ok := w.leader().p().log.View().Member("n2"); !ok {
			t.Error("n2 did not come back")
		}
	})
}

// A member that is removed during a network partition learns of it afterwards.
func TestRemovedWhileIsolated(t *testing.T) {
	inWorld(t, func(w *world) {
		w.cluster(4)
		victim := "n1"
		if w.leader().name == victim {
			victim = "n2"
		}
		w.isolate(victim)
		time.Sleep(detect + time.Second)
		ctx, cancel := context.WithTimeout(w.ctx, 5*time.Minute)
		defer cancel()
		if err := w.leader().p().ctl.Remove(ctx, victim, false); err != nil {
			t.Fatal(err)
		}
		time.Sleep(30 * time.Second)
		if w.node(victim).p().err != nil {
			t.Fatal("it knows already")
		}
		w.heal(victim)
		w.await("it hears of its removal", 20*time.Second, func() bool { return errors.Is(w.node(victim).p().err, ErrRemoved) })
		w.settle()
	})
}

// A forced removal is refused if it would lose the quorum.
func TestRemoveKeepsTheMajority(t *testing.T) {
	inWorld(t, func(w *world) {
		w.cluster(3)
		leader := w.leader()
		others := w.others(leader)
		w.kill(others[0])
		time.Sleep(detect + time.Second)
		ctx, cancel := context.WithTimeout(w.ctx, time.Minute)
		defer cancel()
		if err := leader.p().ctl.Remove(ctx, others[1], true); !errors.Is(err, ErrMajority) {
			t.Errorf("removal of the second of three voters: %v", err)
		}
		for _, name := range others { // remove the dead voter first; then one voter suffices
			if err := leader.p().ctl.Remove(ctx, name, name == others[1]); err != nil {
				t.Fatal(err)
			}
			w.settle()
		}
	})
}

// A removed member that is the only voter, or that the quorum depends on, runs until it can be demoted.
func TestRemovedVoterStaysUntilItsVoteIsTaken(t *testing.T) {
	inWorld(t, func(w *world) {
		w.cluster(2)
		ctx, cancel := context.WithTimeout(w.ctx, time.Minute)
		defer cancel()
		name := "n0"
		if r, err := w.ctl("n1").Propose(ctx, state.Command{Remove: &name}); err != nil || r.Err() != nil {
			t.Fatal(err, r.Err())
		}
		w.await("it ends", 20*time.Second, func() bool { return errors.Is(w.node(name).p().err, ErrRemoved) })
		w.settle()
		if l := w.leader(); l.name != "n1" {
			t.Errorf("%s leads", l.name)
		}
	})
	inWorld(t, func(w *world) {
		w.cluster(3)
		leader := w.leader()
		others := w.others(leader)
		slices.Sort(others)
		ctx, cancel := context.WithTimeout(w.ctx, time.Minute)
		defer cancel()
		w.kill(others[0])
		if r, err := leader.p().ctl.Propose(ctx, state.Command{Remove: &others[1]}); err != nil || r.Err() != nil {
			t.Fatal(err, r.Err())
		}
		for range 100 {
			time.Sleep(100 * time.Millisecond)
			if w.leader() == nil {
				t.Fatal("nobody leads")
			}
		}
		w.node(others[0]).start()
		w.await("it ends", 20*time.Second, func() bool { return errors.Is(w.node(others[1]).p().err, ErrRemoved) })
		w.settle()
	})
}

// A removal that waits for a quorum does not apply to the restarted voter that restores the quorum.
func TestRemovalMeetsReturn(t *testing.T) {
	for _, after := range []time.Duration{0, time.Millisecond, 100 * time.Millisecond, 2 * time.Second} {
		inWorld(t, func(w *world) {
			w.cluster(2)
			w.kill("n0") // the only voter
			time.Sleep(detect + time.Second)
			removal := make(chan error, 1)
			go func() {
				ctx, cancel := context.WithTimeout(w.ctx, 30*time.Second)
				defer cancel()
				removal <- w.ctl("n1").Remove(ctx, "n0", false)
			}()
			time.Sleep(after)
			synctest.Wait()
			w.node("n0").start()
			if err := <-removal; err != nil && !errors.Is(err, state.ErrRefused) {
				t.Errorf("removal: %v", err)
			}
			w.settle()
			if err := w.node("n0").p().err; err != nil {
				t.Errorf("it ended: %v", err)
			}
			if v := w.leader().p().log.View(); len(v.Members) != 2 {
				t.Errorf("members %+v", v.Members)
			}
		})
	}
}

// A process that appeared in gossip before its node was removed is not admitted after the removal.
func TestRemovedProcessIsNotTakenIn(t *testing.T) {
	inWorld(t, func(w *world) {
		w.cluster(4)
		leader := w.leader()
		victim := "n1"
		if leader.name == victim {
			victim = "n2"
		}
		w.kill(victim)
		w.node(victim).start()
		w.kill(victim) // before the leader has admitted the new process
		if m, _ := leader.p().log.View().Member(victim); m.Boot != 1 {
			t.Fatalf("introduced already: %+v", m)
		}
		ctx, cancel := context.WithTimeout(w.ctx, time.Minute)
		defer cancel()
		if err := leader.p().ctl.Remove(ctx, victim, true); err != nil {
			t.Fatal(err)
		}
		for end := time.Now().Add(2 * detect); time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
			if _, ok := leader.p().log.View().Member(victim); ok {
				t.Fatal("it is a member again")
			}
		}
		w.settle()
	})
}

// No configuration change makes the quorum depend on a voter that is alive in gossip but does not
// replicate the log.
func TestVotersThatFollowAreKept(t *testing.T) {
	inWorld(t, func(w *world) {
		w.cluster(3)
		leader := w.leader()
		others := w.others(leader)
		w.node(others[0]).set(func(p *process) { p.noRaft = true })
		w.connect()
		var leaving sync.WaitGroup
		leaving.Go(func() {
			ctx, cancel := context.WithTimeout(w.ctx, 30*time.Second)
			defer cancel()
			_ = leader.p().ctl.Leave(ctx, others[1], nil) // the leave need not complete
		})
		for range 300 {
			time.Sleep(100 * time.Millisecond)
			if w.leader() != leader {
				t.Fatal("the leader has lost its majority")
			}
		}
		leaving.Wait()
		w.node(others[0]).set(func(p *process) { p.noRaft = false })
		w.connect()
		w.settle()
	})
}

// The leader does not rely on a voter that responds to checkCaughtUp and is then killed and removed
// before the check ends.
func TestRemovalDuringCatchUpCheck(t *testing.T) {
	for after := time.Duration(0); after < catchUpTimeout+200*time.Millisecond; after += 50 * time.Millisecond {
		inWorld(t, func(w *world) {
			w.cluster(4) // three of them vote
			leader := w.leader()
			var voters []string
			for _, name := range w.others(leader) {
				if votes, err := leader.p().ctl.hasVote(w.node(name).serverID); err != nil {
					t.Fatal(err)
				} else if votes {
					voters = append(voters, name)
				} else { // the check waits for this non-voter until it times out
					w.node(name).set(func(p *process) { p.noRaft = true })
				}
			}
			w.connect()
			slices.Sort(voters) // worstVoter prefers the last name
			ctx, cancel := context.WithTimeout(w.ctx, time.Minute)
			defer cancel()
			if r, err := leader.p().ctl.Propose(ctx, state.Command{Leave: &voters[1]}); err != nil || r.Err() != nil {
				t.Fatal(err, r.Err())
			}
			time.Sleep(after)
			w.kill(voters[0])
			if err := leader.p().ctl.Remove(ctx, voters[0], true); err == nil {
				w.forget(voters[0])
			} else { // the quorum already depends on it, so it is still a member
				w.node(voters[0]).start()
			}
			time.Sleep(10 * time.Second)
			if l := w.leader(); l == nil {
				t.Fatalf("%v after the leave began: nobody leads", after)
			}
		})
	}
}

// others returns the names of all nodes but one.
func (w *world) others(but *node) (out []string) {
	for name := range w.all() {
		if name != but.name {
			out = append(out, name)
		}
	}
	return out
}

// A leaving leader stays while no other node can reach a quorum. It limits its transfer attempts, because
// each leaves the cluster without a leader for a while. It leaves once another node can lead.
func TestLeavingLeaderWithoutSuccessor(t *testing.T) {
	inWorld(t, func(w *world) {
		w.heartbeat = 200 * time.Millisecond
		w.cluster(5)
		leader := w.leader()
		var others []*node
		for _, n := range w.all() {
			if n != leader {
				others = append(others, n)
			}
		}
		w.kill(others[2].name)
		w.kill(others[3].name)
		for i := range 2 {
			others[i].p().trans.Disconnect(raft.ServerAddress(others[1-i].name))
		}
		if err := leader.p().ctl.BeginLeave(w.ctx, leader.name); err != nil {
			t.Fatal(err)
		}
		changes := 0
		was := leader
		for end := time.Now().Add(30 * time.Second); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
			if now := w.leader(); now != was {
				changes = changes + 1
				was = now
			}
		}
		if most := int(2 * (30*time.Second/minTransferInterval + 1)); changes > most {
			t.Errorf("the lead has gone or come %d times in 30 s, at most %d are expected", changes, most)
		}
		w.connect()
		w.await("it has left", time.Minute, func() bool {
			_, member := others[0].p().ctl.View().Member(leader.name)
			return !member
		})
	})
}
