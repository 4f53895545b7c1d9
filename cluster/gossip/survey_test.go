package gossip

import (
	"context"
	"errors"
	"net/netip"
	"testing"
	"time"
)

// Survey returns the nodes that respond without joining them. It returns an error unless every address responds.
func TestSurvey(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		fresh := func(i int) *node {
			cfg := w.config(i)
			cfg.Meta.ClusterID = ""
			cfg.Resolve = func(_ context.Context, host string) ([]netip.Addr, error) {
				switch host {
				case "own.example": // as many machines resolve their own name
					return []netip.Addr{netip.MustParseAddr("127.0.1.1")}, nil
				case "both.example":
					return []netip.Addr{netip.MustParseAddr("fd00::2"), netip.MustParseAddr("10.0.0.2")}, nil
				case "many.example":
					return []netip.Addr{netip.MustParseAddr("10.0.0.2"), netip.MustParseAddr("10.0.0.3")}, nil
				}
				return nil, errors.New("no such host")
			}
			return w.startConfig(cfg, addrOf(i))
		}
		n := fresh(1)
		survey := func(addrs ...string) (names string, err error) {
			found, err := n.Survey(t.Context(), addrs)
			for _, m := range found {
				names += m.Name
				if m.ClusterID != "" {
					names += "!"
				}
			}
			return names, err
		}
		if names, err := survey(addrOf(1), "own.example"); names != "" || err != nil {
			t.Errorf("itself alone: %q, %v", names, err)
		}
		if names, err := survey(addrOf(1), addrOf(2)); names != "" || !errors.Is(err, ErrNoResponse) {
			t.Errorf("before the other one runs: %q, %v", names, err)
		}
		fresh(2)
		w.start(3) // has a cluster
		if names, err := survey(addrOf(1), "both.example", addrOf(3)); names != "n2n3!" || err != nil {
			t.Errorf("all answer: %q, %v", names, err)
		}
		if names, err := survey(addrOf(2), addrOf(9)); names != "n2" || !errors.Is(err, ErrNoResponse) {
			t.Errorf("one does not answer: %q, %v", names, err)
		}
		if _, err := survey("many.example"); !errors.Is(err, ErrUnresolved) {
			t.Errorf("a name for two nodes: %v", err)
		}
		time.Sleep(20 * time.Second)
		if n.alive() != 1 {
			t.Errorf("it has joined: it sees %d nodes", n.alive())
		}
	})
}

// Two clusters with one label both report the other's nodes, whichever side sends the greeting, and forget them
// once they are gone. A node without a cluster joins neither.
func TestTwoClustersOfOneLabel(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.cluster(2)
		w.kill("n1")
		again := w.config(1) // n1 lost its data directory and bootstrapped a new cluster
		again.Meta.ServerID, again.Meta.ClusterID = "server-new", "c2"
		w.startConfig(again, addrOf(1))
		w.await("both know", 10*time.Second, func() bool {
			return len(w.nodes["n1"].ForeignNodes()) == 1 && len(w.nodes["n2"].ForeignNodes()) == 1
		})
		if s := w.nodes["n2"].ForeignNodes()[0]; s.Name != "n1" || s.ClusterID != "c2" {
			t.Errorf("n2 has met %+v", s)
		}
		time.Sleep(30 * time.Second)
		if len(w.nodes["n2"].ForeignNodes()) != 1 || w.nodes["n2"].alive() != 1 {
			t.Errorf("half a minute later: %+v, %d nodes", w.nodes["n2"].ForeignNodes(), w.nodes["n2"].alive())
		}
		fresh := w.config(3)
		fresh.Meta.ClusterID = ""
		n := w.startConfig(fresh, addrOf(3))
		wantOperatorError(t, n.Join(t.Context(), []string{addrOf(1), addrOf(2)}), ErrOtherCluster, "c1", "c2", addrOf(1), addrOf(2))
		w.kill("n1")
		w.await("it is forgotten", time.Minute, func() bool { return len(w.nodes["n2"].ForeignNodes()) == 0 })
	})
}

// A node on a reused address can enter the gossip before it has a cluster. It keeps responding to probes.
func TestAPeerThatJoinsAnotherClusterIsDropped(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.cluster(2)
		cfg := w.config(3)
		cfg.Meta.ClusterID = ""
		undecided := w.startConfig(cfg, addrOf(3))
		list, _ := w.nodes["n1"].running()
		if _, err := list.Join([]string{addrOf(3)}); err != nil {
			t.Fatal(err)
		}
		w.await("it is a peer", 10*time.Second, func() bool { return w.nodes["n2"].alive() == 3 })
		meta := undecided.Meta()
		meta.ClusterID = "c2"
		if err := undecided.SetMeta(meta); err != nil {
			t.Fatal(err)
		}
		time.Sleep(5 * time.Minute)
		for _, name := range []string{"n1", "n2"} {
			if peers := w.nodes[name].Peers(); len(peers) != 2 {
				t.Errorf("%s has the peers %+v", name, peers)
			}
		}
	})
}

// Gossip may never tell a member that the node on its dead peer's address has chosen another cluster.
func TestAnUndecidedPeerDoesNotHideAReusedAddress(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.cluster(2)
		w.kill("n2")
		member := w.nodes["n1"]
		w.await("n2 is dead", 10*time.Second, func() bool { return member.alive() == 1 })
		cfg := w.config(3)
		cfg.Meta.ClusterID = ""
		undecided := w.startConfig(cfg, addrOf(2))
		list, _ := member.running()
		if _, err := list.Join([]string{addrOf(2)}); err != nil {
			t.Fatal(err)
		}
		w.await("it is a peer", 10*time.Second, func() bool { return member.alive() == 2 })
		meta := undecided.Meta()
		meta.ClusterID = "c2"
		undecided.table.setMeta(meta, "c2") // without an announcement
		w.await("it is foreign", 10*time.Second, func() bool { return len(member.ForeignNodes()) == 1 && member.alive() == 1 })
	})
}
