package node

import (
	"testing"

	"github.com/kvcluster/kvcluster/cluster/stream"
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
			rank := stream.RankStatus{Incarnation: 1, Sequence: uint64(poll * c.perPoll), HasSequence: true, CanReplay: c.canReplay, ReplayDepth: c.depth}
			if pacer.due(positionsOf([]*stream.SourceStatus{{Worker: "w", Ranks: []stream.RankStatus{rank}}}), snapshotPoll) {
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
		streams := withoutDynamo(c.View(), []streamPosition{{Worker: "7", Incarnation: 1, Sequence: 1e6}})
		if due := new(snapshotPacer).due(streams, snapshotPoll); err != nil || due != want {
			t.Errorf("Dynamo's publisher %d: due %t, %v", publisher, due, err)
		}
	}
}
