package sim

import (
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
)

// n0 drains, restarts and is removed while the leader introduces its new process. It must take
// streams again, or the other members can never leave.
func TestMemberReturnsDuringItsRemoval(t *testing.T) {
	testtier.System.Require(t)
	t.Parallel()
	for range 10 { // the seed does not fix the order of the two commands
		r := run(t, Config{Seed: 76355, Nodes: 3, Engines: 1, Partitions: 4, Replicas: 2, SnapshotEvery: 4 * time.Second, Relays: true}, []Step{
			{"stop", 36, 142, 87 * time.Millisecond, 0x329a34eb3d914f},
			{"replace", 243, 609, 1322 * time.Millisecond, 0x72b51a23bc73109b},
			{"cut one way", 242, 865, 2701 * time.Millisecond, 0x4e6d4aef031cb1e9},
			{"replace", 836, 324, 749 * time.Millisecond, 0x8cd515d19e4be46d},
			{"return", 414, 315, 15 * time.Millisecond, 0x1ce44b03d0eee366},
			{"leave", 685, 209, 367 * time.Millisecond, 0xaaa5c5798144fd25},
			{"pause", 587, 39, 1030 * time.Millisecond, 0x884662514f409947},
			{"leave", 989, 494, 40 * time.Millisecond, 0x1e437802a7a30146},
			{"leave", 968, 885, 68 * time.Millisecond, 0xef2fcb81ed033b91},
		})
		if len(r.Failures) > 0 {
			t.Fatal(r.Failures)
		}
	}
}
