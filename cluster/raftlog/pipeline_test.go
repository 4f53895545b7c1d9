package raftlog

import (
	"log/slog"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvcluster/kvcluster/cluster/state"
)

// A follower that is slow to reject entries, as on a full disk, keeps receiving them, and the
// leader can shut down. This needs the TCP transport: the in-memory one buffers its pipeline.
func TestRejectionsDoNotStallReplication(t *testing.T) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	wire := func(id string) *Wire {
		w, err := NewWire(WireConfig{ServerID: id, Bind: "127.0.0.1:0", Pool: 2, Timeout: time.Minute, Logger: slog.New(slog.DiscardHandler)})
		must(err)
		t.Cleanup(func() { w.Close() })
		w.SetCluster("c")
		return w
	}
	leader, follower := wire("a"), wire("b")
	stores := Stores{Log: newLogStore(), Stable: raft.NewInmemStore(), Snapshots: raft.NewInmemSnapshotStore()}
	l, err := Open(Config{ServerID: "a"}, stores, leader, nil)
	must(err)
	defer func() { must(l.Close()) }()
	must(l.Bootstrap(t.Context(), leader.LocalAddr(), state.Command{ID: id(1), Bootstrap: &state.BootstrapConfig{ClusterID: "c", Partitions: 4, Replicas: 1}}))
	must(l.AddServer("b", follower.LocalAddr()))

	proposed := 1
	for requests, deadline := 0, time.After(30*time.Second); requests < 60; {
		select {
		case <-deadline:
			t.Fatalf("the leader stopped after %d requests with entries", requests)
		case rpc := <-follower.Consumer():
			req := rpc.Command.(*raft.AppendEntriesRequest)
			if !isHeartbeat(req) {
				requests++
				for range 3 { // more entries wait while this request is in flight
					proposed++
					_, err := l.Propose(t.Context(), register(proposed))
					must(err)
				}
			}
			rpc.Respond(&raft.AppendEntriesResponse{Term: req.Term, LastLog: req.PrevLogEntry, Success: isHeartbeat(req) || requests%3 != 0, NoRetryBackoff: true}, nil)
		}
	}
	go func() { // Close waits for the requests in flight
		for {
			select {
			case rpc := <-follower.Consumer():
				rpc.Respond(&raft.AppendEntriesResponse{Success: true}, nil)
			case <-t.Context().Done():
				return
			}
		}
	}()
}
