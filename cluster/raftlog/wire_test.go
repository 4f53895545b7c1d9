package raftlog

import (
	"errors"
	"fmt"
	"log/slog"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// server is a Wire that records incoming RPCs and responds with success.
type server struct {
	*Wire
	id       raft.ServerID
	received chan string
}

func newServer(t *testing.T, id, cluster string) *server {
	t.Helper()
	w, err := NewWire(WireConfig{ServerID: id, Bind: "127.0.0.1:0", Pool: 1, Timeout: 2 * time.Second, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	if cluster != "" {
		w.SetCluster(cluster)
	}
	s := &server{Wire: w, id: raft.ServerID(id), received: make(chan string, 100)}
	done := make(chan struct{})
	go func() {
		for {
			select {
			case rpc := <-w.Consumer():
				s.received <- fmt.Sprintf("%T", rpc.Command)
				switch rpc.Command.(type) {
				case *raft.AppendEntriesRequest:
					rpc.Respond(&raft.AppendEntriesResponse{Success: true}, nil)
				case *raft.RequestVoteRequest:
					rpc.Respond(&raft.RequestVoteResponse{Granted: true}, nil)
				case *raft.RequestPreVoteRequest:
					rpc.Respond(&raft.RequestPreVoteResponse{Granted: true}, nil)
				case *raft.TimeoutNowRequest:
					rpc.Respond(&raft.TimeoutNowResponse{}, nil)
				case *raft.InstallSnapshotRequest:
					rpc.Respond(&raft.InstallSnapshotResponse{Success: true}, nil)
				default:
					rpc.Respond(nil, errors.New("not expected"))
				}
			case <-done:
				return
			}
		}
	}()
	t.Cleanup(func() {
		if err := w.Close(); err != nil {
			t.Error(err)
		}
		close(done)
	})
	return s
}

// everyCall sends each kind of Raft RPC to server id at an address, and returns the errors by kind.
func (s *server) everyCall(id raft.ServerID, at raft.ServerAddress) map[string]error {
	pipe, err := s.AppendEntriesPipeline(id, at)
	if err == nil {
		pipe.Close()
	}
	return map[string]error{
		"pipeline": err,
		"append":   s.AppendEntries(id, at, &raft.AppendEntriesRequest{Term: 99, Entries: []*raft.Log{{Index: 1, Term: 99}}}, &raft.AppendEntriesResponse{}),
		"vote":     s.RequestVote(id, at, &raft.RequestVoteRequest{Term: 99}, &raft.RequestVoteResponse{}),
		"pre-vote": s.RequestPreVote(id, at, &raft.RequestPreVoteRequest{Term: 99}, &raft.RequestPreVoteResponse{}),
		"lead":     s.TimeoutNow(id, at, &raft.TimeoutNowRequest{}, &raft.TimeoutNowResponse{}),
		"snapshot": s.InstallSnapshot(id, at, &raft.InstallSnapshotRequest{Term: 99}, &raft.InstallSnapshotResponse{}, strings.NewReader("")),
	}
}

// A server receives only RPCs that are meant for it and its cluster. A dead server's address may have passed to
// another server of any cluster.
func TestWireReachesOnlyTheIntendedServer(t *testing.T) {
	a := newServer(t, "a", "one")
	for what, s := range map[string]*server{
		"of another cluster":   newServer(t, "b", "two"),
		"another of this one":  newServer(t, "c", "one"),
		"that has not joined":  newServer(t, "b", ""),
		"with an endless name": newServer(t, "b", "one!"),
	} {
		for call, err := range a.everyCall("b", s.LocalAddr()) {
			if !errors.Is(err, ErrForeignServer) {
				t.Errorf("%s to a server %s: %v", call, what, err)
			}
		}
		select {
		case got := <-s.received:
			t.Errorf("a server %s heard %s", what, got)
		default:
		}
	}
	b := newServer(t, "b", "one")
	for call, err := range a.everyCall("b", b.LocalAddr()) {
		if err != nil {
			t.Errorf("%s to the server that is meant: %v", call, err)
		}
	}
	if len(b.received) != 5 { // opening a pipeline sends no RPC
		t.Errorf("it heard only %d calls", len(b.received))
	}
}

// The finder's address overrides the configured one, which is used if the finder has none. If the finder's
// address is wrong, the server there refuses the connection.
func TestServerThatMoved(t *testing.T) {
	a, b, c := newServer(t, "a", "one"), newServer(t, "b", "one"), newServer(t, "c", "one")
	at := map[string]raft.ServerAddress{"b": b.LocalAddr()}
	a.SetFinder(func(id string) string { return string(at[id]) })
	for call, err := range a.everyCall("b", c.LocalAddr()) {
		if err != nil {
			t.Errorf("%s to a server that has moved: %v", call, err)
		}
	}
	for call, err := range a.everyCall("c", c.LocalAddr()) {
		if err != nil {
			t.Errorf("%s to a server of which nothing is known: %v", call, err)
		}
	}
	at["d"] = c.LocalAddr()
	if err := a.RequestVote("d", "127.0.0.1:1", &raft.RequestVoteRequest{}, &raft.RequestVoteResponse{}); !errors.Is(err, ErrForeignServer) {
		t.Errorf("a call to who is not there: %v", err)
	}
}

// Connections that send no greeting, or an invalid one, do not block other peers.
func TestWireSurvivesInvalidGreetings(t *testing.T) {
	a, b := newServer(t, "a", "one"), newServer(t, "b", "one")
	for _, text := range []string{"", "GET / HTTP/1.1\r\n\r\n", "KVRAFT", "KVRAFT\x01\xff\xff", "KVRAFT\x02\x00\x00", "\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00"} {
		conn, err := net.Dial("tcp", string(b.LocalAddr()))
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		if _, err := conn.Write([]byte(text)); err != nil {
			t.Fatal(err)
		}
	}
	if err := a.RequestVote("b", b.LocalAddr(), &raft.RequestVoteRequest{}, &raft.RequestVoteResponse{}); err != nil {
		t.Error(err)
	}
	if _, err := NewWire(WireConfig{ServerID: "a", Bind: "0.0.0.0:0", Logger: slog.New(slog.DiscardHandler)}); err == nil {
		t.Error("an address that is none was taken")
	}
}
