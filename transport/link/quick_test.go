package link

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/transport/zmtp"
)

// socketTrio returns the nodes a, b and c, once a and c have sessions with b over loopback sockets.
func socketTrio(t *testing.T) (a, b, c *testNode) {
	chk := newChecker(t)
	endpoints := map[string]string{}
	var nodes []*testNode
	for i, name := range []string{"a", "b", "c"} {
		n := startNode(chk, zmtp.Network{}, testConfig(name, uint64(i+1), "tcp://127.0.0.1:*"), nil)
		t.Cleanup(n.stop)
		endpoints[name] = n.currentMesh().Endpoint()
		nodes = append(nodes, n)
	}
	for _, n := range nodes {
		if err := n.SetPeers(endpoints); err != nil {
			t.Fatal(err)
		}
	}
	nodes[0].session("b", Session{})
	nodes[2].session("b", Session{})
	return nodes[0], nodes[1], nodes[2]
}

func TestAReadDelaysNoOtherPeer(t *testing.T) {
	a, b, c := socketTrio(t)
	entered, release := make(chan struct{}), make(chan struct{})
	defer close(release)
	b.Handle("read", func(context.Context, string, []byte) ([]byte, error) { return nil, nil })
	b.HandleQuickly("read", func(peer string, _ []byte) ([]byte, bool) {
		if peer == "c" {
			close(entered)
			<-release
		}
		return nil, true
	})
	defer c.Ask("b", "read", time.Minute, nil, func([]byte, error) {})(context.Canceled)
	<-entered

	if _, err := a.Call(t.Context(), "b", "read", nil); err != nil {
		t.Errorf("read of another peer: %v", err)
	}
	if err := a.send(a.session("b", Session{}), 100); err != nil {
		t.Fatal(err)
	}
	for end := time.Now().Add(20 * time.Second); b.PeerStats()["a"].FramesIn == 0; time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			t.Fatal("the frame of another peer was not delivered")
		}
	}
}

func TestBurstsOfOnePeerUseSeveralCores(t *testing.T) {
	const work = inlineBurst / 5
	for _, c := range []struct {
		name              string
		requests          int
		inline, offloaded int32
	}{
		{"a single read", 1, 1, 0},
		{"a short burst", 5, 5, 0},
		{"a longer burst", 7, 5, 2},
		{"more reads than cores", 12, 10, 2},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := callFleet(t)
				defer f.stopAll()
				a, b := f.nodes[0], f.nodes[1]
				b.calls.cores = 2
				var inline, offloaded, responses atomic.Int32
				b.HandleQuickly("read", func(string, []byte) ([]byte, bool) {
					inline.Add(1)
					time.Sleep(work)
					return nil, true
				})
				b.Handle("read", func(context.Context, string, []byte) ([]byte, error) {
					offloaded.Add(1)
					time.Sleep(100 * work)
					return nil, nil
				})
				for round := range 2 { // the first burst must leave nothing behind
					for range c.requests {
						a.AskBatched("b", "read", time.Second, nil, func(_ []byte, err error) {
							if err == nil {
								responses.Add(1)
							}
						})
					}
					a.FlushCalls()
					time.Sleep(time.Second)
					got := [3]int32{inline.Swap(0), offloaded.Swap(0), responses.Swap(0)}
					if want := [3]int32{c.inline, c.offloaded, int32(c.requests)}; got != want {
						t.Errorf("round %d: inline, offloaded, responses = %v, want %v", round, got, want)
					}
				}
			})
		})
	}
}
