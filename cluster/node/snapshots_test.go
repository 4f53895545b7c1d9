package node

import (
	"testing"

	"github.com/kvcluster/kvcluster/router/server"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

func TestSnapshotsKeepPaceWithReplayBuffers(t *testing.T) {
	for _, c := range []struct {
		perPoll   int64
		depth     uint64
		canReplay bool
		want      int // snapshots in 100 polls
	}{
		{0, 0, true, 0},
		{500, 0, true, 11},
		{500, 100_000, true, 1},
		{500, 1500, true, 99},
		{500, 400, true, 0},
		{500, 0, false, 0},
	} {
		var pacer snapshotPacer
		snapshots := 0
		for poll := range int64(100) {
			if pacer.due([]server.StreamStatus{{Instance: "w", Incarnation: 1, Sequence: poll * c.perPoll, CanReplay: c.canReplay, ReplayDepth: c.depth}}, snapshotPoll) {
				pacer.saved()
				snapshots++
			}
		}
		if snapshots != c.want {
			t.Errorf("%+v: %d snapshots", c, snapshots)
		}
	}
}

func TestLoadingDynamoWorkersCausesNoSnapshot(t *testing.T) {
	for publisher, want := range []bool{true, false} {
		c := catalog.New()
		err := c.Register(1, catalog.Registration{Worker: "7", Group: catalog.GroupKey{Model: "m"}, BlockSize: 16, Endpoint: "tcp://a:1", DynamoPublisher: uint64(publisher)})
		streams := withoutDynamo(c.View(), []server.StreamStatus{{Instance: "7", Incarnation: 1, Sequence: 1e6, CanReplay: true}})
		if due := new(snapshotPacer).due(streams, snapshotPoll); err != nil || due != want {
			t.Errorf("Dynamo's publisher %d: due %t, %v", publisher, due, err)
		}
	}
}
