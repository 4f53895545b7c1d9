package node

import (
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/kvcluster/kvcluster/cluster/disk"
	"github.com/kvcluster/kvcluster/cluster/gossip"
	"github.com/kvcluster/kvcluster/cluster/member"
)

var discard = slog.New(slog.DiscardHandler)

func startGossip(t *testing.T, name, cluster, bind string) *gossip.Gossip {
	t.Helper()
	g, err := gossip.New(gossip.Config{
		Meta: gossip.Meta{Name: name, ServerID: name, ClusterID: cluster, Boot: 1, Protocol: member.Protocol}, Bind: bind, Logger: discard,
	})
	if err == nil {
		err = g.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = g.Close() })
	return g
}

// startingSeed imitates a node that is probing its gossip port: it accepts a connection and closes the port.
func startingSeed(t *testing.T) (address string, closed <-chan struct{}) {
	l, err := net.Listen("tcp", "127.0.0.65:0") // no other test reuses a port of this address
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	done := make(chan struct{})
	go func() {
		defer close(done)
		if conn, err := l.Accept(); err == nil {
			l.Close()
			conn.Close()
		}
	}()
	return l.Addr().String(), done
}

func TestMemberStartsWithoutAUsableSeed(t *testing.T) {
	dataDir, err := disk.Open(t.TempDir(), discard)
	if err != nil {
		t.Fatal(err)
	}
	defer dataDir.Close()
	web := httptest.NewServer(http.NotFoundHandler())
	defer web.Close()
	starting, _ := startingSeed(t)
	g := startGossip(t, "n2", "cluster", "127.0.0.1:0")
	for _, seed := range []string{starting, web.Listener.Addr().String()} {
		if err := rejoin(t.Context(), []string{seed}, dataDir, g, discard); err != nil {
			t.Error(err)
		}
	}
}

func TestNewNodeWaitsForAStartingSeed(t *testing.T) {
	seed, closed := startingSeed(t)
	g := startGossip(t, "n2", "", "127.0.0.1:0")
	joined := make(chan error, 1)
	go func() { joined <- joinStarting(t.Context(), []string{seed}, g) }()
	select {
	case <-closed:
	case err := <-joined:
		t.Fatalf("the node gave up: %v", err)
	}
	startGossip(t, "n1", "cluster", seed)
	if err := <-joined; err != nil {
		t.Fatal(err)
	}
}
