package node

import (
	"testing"

	"github.com/kvcluster/kvcluster/router"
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
		{500, 0, false, 0},
	} {
		var pacer snapshotPacer
		snapshots := 0
		for poll := range int64(100) {
			if pacer.due([]router.StreamStatus{{Instance: "w", Life: 1, Sequence: poll * c.perPoll, CanReplay: c.canReplay, ReplayDepth: c.depth}}) {
				pacer.saved()
				snapshots++
			}
		}
		if snapshots != c.want {
			t.Errorf("%+v: %d snapshots", c, snapshots)
		}
	}
}
