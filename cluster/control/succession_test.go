package control

import (
	"context"
	"sync"
	"testing"
	"time"
)

// The voters elect a new leader as soon as gossip reports the old one dead. Heartbeats are slow in this
// test, so Raft alone would take longer.
func TestSuccession(t *testing.T) {
	for _, nodes := range []int{3, 5} {
		inWorld(t, func(w *world) {
			w.heartbeat = 3 * time.Second
			w.cluster(nodes)
			for range 3 {
				old := w.leader()
				w.kill(old.name)
				dead := time.Now()
				w.await("another leads", time.Minute, func() bool { return w.leader() != nil })
				if took, most := time.Since(dead), detect+followerTicks*200*time.Millisecond+electionRetryInterval; took > most {
					t.Errorf("%d nodes: another leads after %v, want at most %v", nodes, took, most)
				}
				old.start()
				w.settle()
			}
		})
	}
}

// Commands sent to a failed leader, before or after the failure, complete as soon as a new leader is
// elected. They do not wait for their RPC to time out.
func TestCommandsOutliveTheirLeader(t *testing.T) {
	inWorld(t, func(w *world) {
		w.cluster(3)
		old := w.leader()
		w.isolate(old.name)
		type command struct{ begun, done time.Time }
		var proposals sync.WaitGroup
		commands := make([]command, 20)
		at := w.others(old)
		for i := range commands {
			proposals.Go(func() {
				time.Sleep(time.Duration(i) * detect / 16)
				commands[i].begun = time.Now()
				w.register(at[i%2], i)
				commands[i].done = time.Now()
			})
		}
		w.await("another leads", time.Minute, func() bool {
			l := w.leader()
			return l != nil && l != old
		})
		elected := time.Now()
		proposals.Wait()
		for i, c := range commands {
			if waited := min(c.done.Sub(elected), c.done.Sub(c.begun)); waited > 100*time.Millisecond {
				t.Errorf("command %d, %v after the cut, took %v although another leads", i, time.Duration(i)*detect/16, waited)
			}
		}
		w.heal(old.name)
		w.settle()
	})
}

// A leader that is dead in gossip but still reachable by Raft keeps leading. A network partition may
// affect only one port.
func TestGossipAloneDoesNotDeposeLeader(t *testing.T) {
	inWorld(t, func(w *world) {
		w.cluster(5)
		leader := w.leader()
		leader.set(func(p *process) { p.seemsDead = true })
		w.connect()
		for end := time.Now().Add(testGrace / 2); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
			if now := w.leader(); now != leader {
				t.Fatalf("%s does not lead any more", leader.name)
			}
		}
	})
}

// HandOver transfers leadership, and returns promptly if no other voter can take over.
func TestHandOver(t *testing.T) {
	for _, c := range []struct {
		nodes, dead int
		given       bool
	}{{1, 0, false}, {3, 0, true}, {3, 1, true}, {3, 2, false}} {
		inWorld(t, func(w *world) {
			w.cluster(c.nodes)
			old := w.leader()
			for _, n := range w.all() {
				if n != old && c.dead > 0 {
					w.kill(n.name)
					c.dead--
				}
			}
			time.Sleep(detect)
			ctx, cancel := context.WithTimeout(w.ctx, 10*time.Second)
			defer cancel()
			began := time.Now()
			old.p().ctl.HandOver(ctx)
			leads, _ := old.p().log.Leader()
			if took := time.Since(began); took > time.Second || (leads != "" && string(leads) != old.serverID) != c.given {
				t.Errorf("%+v: after %v %q leads, it was %s", c, took, leads, old.serverID)
			}
		})
	}
}
