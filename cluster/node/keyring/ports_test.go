package keyring

import (
	"net"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvcluster/kvcluster/cluster/raftlog"
	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/transporttest"
	"github.com/kvcluster/kvcluster/transport/zmtp"
)

func TestSecuredMeshContract(t *testing.T) {
	transporttest.RunMesh(t, transporttest.MeshHarness{
		New: func(t testing.TB) transport.MeshNetwork { return zmtp.Network{Security: ring(t, "a")} },
		Fixed: func(t testing.TB) string {
			l, err := net.Listen("tcp", "127.0.0.1:0")
			if err != nil {
				t.Fatal(err)
			}
			defer l.Close()
			return "tcp://" + l.Addr().String()
		},
		Run: func(t *testing.T, name string, f func(t *testing.T)) { t.Run(name, f) },
	})
}

// peers returns the credentials that are tried against a node with the key "a". The wrong one
// accepts that node, so only the node's own check can refuse it.
func peers(t *testing.T) map[string]transport.Security {
	return map[string]transport.Security{"none": nil, "wrong": ring(t, "ba"), "right": ring(t, "a")}
}

func TestRaftPortNeedsTheKey(t *testing.T) {
	open := func(id string, s transport.Security) *raftlog.Wire {
		w, err := raftlog.NewWire(raftlog.WireConfig{ServerID: id, Bind: "127.0.0.1:0", Timeout: time.Minute, Logger: quiet, Security: s})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { w.Close() })
		w.SetCluster("c")
		return w
	}
	node := open("node", ring(t, "a"))
	for name, security := range peers(t) {
		// Opening a pipeline completes the greeting and sends nothing else.
		pipe, err := open(name, security).AppendEntriesPipeline(raft.ServerID("node"), node.LocalAddr())
		if err == nil {
			pipe.Close()
		}
		if (err == nil) != (name == "right") {
			t.Errorf("key %s: %v", name, err)
		}
	}
}

func TestLinkPortNeedsTheKey(t *testing.T) {
	heard := make(chan string, 1<<16)
	open := func(name string, s transport.Security) transport.Mesh {
		m, err := zmtp.Network{Security: s}.NewMesh(transport.MeshConfig{Name: name, Bind: "tcp://127.0.0.1:*", Logger: quiet, Handler: func(from string, _ []byte) { heard <- from }})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { m.Close() })
		return m
	}
	for name, security := range peers(t) {
		own := ring(t, "a")
		node, peer := open("node", own), open(name, security)
		if err := peer.SetPeer("node", node.Endpoint()); err != nil {
			t.Fatal(err)
		}
		refused := func() bool {
			own.mu.Lock()
			defer own.mu.Unlock()
			return own.mu.failures > 0
		}
		for deadline := time.Now().Add(time.Minute); !refused() && !peer.Send("node", []byte(message)); time.Sleep(5 * time.Millisecond) {
			if time.Now().After(deadline) {
				t.Fatalf("key %s: neither connected nor refused", name)
			}
		}
		if refused() == (name == "right") {
			t.Fatalf("key %s: refused = %v", name, refused())
		}
	}
	if from := <-heard; from != "right" || len(heard) > 0 {
		t.Errorf("received a message from %s, and %d more", from, len(heard))
	}
}
