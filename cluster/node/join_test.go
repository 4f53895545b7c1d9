package node

import (
	"context"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/cluster/disk"
	"github.com/kvcluster/kvcluster/cluster/gossip"
	"github.com/kvcluster/kvcluster/cluster/member"
	"github.com/kvcluster/kvcluster/cluster/plan"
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

func TestJoinIsCompleteOnlyAfterItsMoves(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		began := time.Now()
		reportJoin(t.Context(), func(context.Context) joinProgress {
			switch d := time.Since(began); {
			case d < 20*time.Second:
				return joinProgress{allStreams: 8, deficit: plan.Deficit{Cause: "not_ready", Passing: true}}
			case d < 40*time.Second:
				return joinProgress{streams: 4, allStreams: 8, movingReplicas: 32}
			}
			return joinProgress{streams: 4, allStreams: 8, partitions: 32}
		}, slog.New(slog.NewTextHandler(&out, nil)))
		if got := out.String(); strings.Count(got, "moving_replicas=32") != 2 || !strings.HasSuffix(got, `"join complete" streams=4/8 partitions=32 took=40s then_quiet_for=10s`+"\n") {
			t.Error(got)
		}
	})
}

func TestJoinCompletesWhileWorkersRegister(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		p := joinProgress{streams: 4, allStreams: 8, partitions: 32}
		reportJoin(ctx, func(context.Context) joinProgress {
			p.streams, p.allStreams = p.streams+1, p.allStreams+2
			return p
		}, slog.New(slog.NewTextHandler(&out, nil)))
		if got := out.String(); !strings.HasSuffix(got, `"join complete" streams=10/20 partitions=32 took=2s then_quiet_for=10s`+"\n") {
			t.Error(got)
		}
	})
}

func TestJoinWithoutItsShareSaysWhy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		began := time.Now()
		reportJoin(t.Context(), func(context.Context) joinProgress {
			deficit := plan.Deficit{Cause: "engines_unreachable", Reason: "firewall", Streams: 40}
			if time.Since(began) < time.Minute {
				deficit = plan.Deficit{Cause: "not_ready", Reason: "starting", Streams: 40, Passing: true}
			}
			return joinProgress{allStreams: 160, partitions: 32, deficit: deficit}
		}, slog.New(slog.NewTextHandler(&out, nil)))
		const want = `level=WARN msg="join complete, but this node has less than its share" streams=0/160 partitions=32 reason=firewall share=40`
		if got := out.String(); !strings.Contains(got, "reason=starting") || !strings.HasSuffix(got, want+"\n") {
			t.Error(got)
		}
	})
}

// fixedPeers never change.
type fixedPeers []gossip.Peer

func (f fixedPeers) Peers() []gossip.Peer { return f }
func (fixedPeers) Watch() <-chan struct{} { return nil }

func TestNewPeerIsSavedAtOnceButADeathIsNot(t *testing.T) {
	dir, err := disk.Open(t.TempDir(), discard)
	if err != nil {
		t.Fatal(err)
	}
	defer dir.Close()
	for _, step := range []struct{ alive, want string }{{"a b", "a b"}, {"b", "a b"}, {"", "a b"}, {"b c", "b c"}} {
		var peers fixedPeers
		for _, address := range []string{"a", "b", "c"} {
			peers = append(peers, gossip.Peer{Address: address, Alive: strings.Contains(step.alive, address)})
		}
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		rememberPeers(ctx, dir, peers)
		if got := dir.Peers(); !slices.Equal(got, strings.Fields(step.want)) {
			t.Errorf("with %q alive, %q are saved, want %q", step.alive, got, step.want)
		}
	}
}

func TestPeerThatIsGoneIsForgottenUnlessItWasTheLast(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir, err := disk.Open(t.TempDir(), discard)
		if err != nil {
			t.Fatal(err)
		}
		defer dir.Close()
		for _, step := range []struct {
			alive string
			lasts time.Duration
			want  string
		}{
			{"a b", time.Second, "a b"},
			{"b", forgetPeersAfter - time.Second, "a b"},
			{"b", forgetPeersAfter + time.Second, "b"},
			{"", time.Hour, "b"},
		} {
			var peers fixedPeers
			for address := range strings.FieldsSeq(step.alive) {
				peers = append(peers, gossip.Peer{Address: address, Alive: true})
			}
			ctx, cancel := context.WithTimeout(t.Context(), step.lasts)
			rememberPeers(ctx, dir, peers)
			cancel()
			if got := dir.Peers(); !slices.Equal(got, strings.Fields(step.want)) {
				t.Errorf("with %q alive for %v, %q are saved, want %q", step.alive, step.lasts, got, step.want)
			}
		}
	})
}
