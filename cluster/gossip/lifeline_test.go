package gossip

import (
	"testing"
	"time"
)

// All nodes detect a process exit within 100 ms, less than a probe interval. They also see its restart.
func TestProcessDeath(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.cluster(5)
		for range 5 {
			time.Sleep(100 * time.Millisecond) // let the lifelines connect
			w.kill("n2")
			w.await("n2 is dead for all", 100*time.Millisecond, func() bool { return w.allSee(4) })
			w.start(2, addrOf(1))
			w.await("n2 is back", 5*time.Second, func() bool { return w.allSee(5) })
		}
	})
}

// A node behind a firewall that starts refusing connections is marked dead only once, and is then revived.
func TestRefusedAndAlive(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.cluster(3)
		time.Sleep(time.Second)
		w.net.Refuse(addrOf(3))
		n1 := w.nodes["n1"]
		w.await("n3 seems dead", time.Second, func() bool { return n1.alive() == 2 })
		_, limit := Detection(3, defaultProbe)
		w.await("n3 is alive", 2*limit+2*n1.cfg.Rejoin, func() bool { return n1.alive() == 3 })
		for range 600 {
			time.Sleep(100 * time.Millisecond)
			if n1.alive() != 3 {
				t.Fatal("n3 died again")
			}
		}
		w.net.Accept(addrOf(3))
		time.Sleep(2 * n1.cfg.Rejoin) // let the lifeline reconnect
		w.kill("n3")
		w.await("n3 is dead", time.Second, func() bool { return n1.alive() == 2 })
	})
}

// Lifelines work on real sockets, where the operating system refuses connections to an exited process.
func TestProcessDeathOnSockets(t *testing.T) {
	slow := func(c *Config) { c.Probe, c.ProbeTimeout = time.Minute, time.Second }
	a := onLoopback(t, "a", slow)
	t.Run("b", func(t *testing.T) {
		b := onLoopback(t, "b", slow)
		if err := b.Join(t.Context(), []string{a.Address()}); err != nil {
			t.Fatal(err)
		}
		await(t, "a sees b", func() bool { return living(a) == 2 })
		await(t, "a has a lifeline", func() bool { b.mu.wire.mu.Lock(); defer b.mu.wire.mu.Unlock(); return len(b.mu.wire.mu.lines) == 1 })
	}) // ends b
	await(t, "a sees that b has ended", func() bool { return living(a) == 1 })
}

// Vouching outweighs failed probes, but not a process exit.
func TestVouch(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.cluster(3)
		time.Sleep(time.Second)
		n1 := w.nodes["n1"]
		n1.Vouch(func(string) bool { return true })
		w.kill("n2")
		w.await("n2 is dead", 100*time.Millisecond, func() bool { return n1.alive() == 2 })
		for process := range n1.table.living() {
			n1.table.markDead(process, false)
		}
		if n1.alive() != 2 {
			t.Error("a node that only fails its probes is dead")
		}
		n1.Vouch(func(string) bool { return false })
		if n1.alive() != 1 {
			t.Error("a silent node is alive")
		}
	})
}
