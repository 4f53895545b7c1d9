package sim

import (
	"testing"
	"time"
)

// The successor of a stream cannot reach the outgoing node, which then loses Raft at some point of
// the handover. That node serves its old replicas until its lease ends (rule H3).
func TestHandoverPastAnOwnerThatIsCutOff(t *testing.T) {
	t.Parallel()
	for _, cut := range []time.Duration{2400, 3000} {
		r := run(t, Config{Seed: 503, Nodes: 4, Engines: 3, Partitions: 4, Replicas: 2}, []Step{
			{"restart ahead", 272, 375, 313 * time.Millisecond, 0x14d55a5f177b132e},
			{"cut links", 36, 641, 577 * time.Millisecond, 0xe392ede05972422b},
			{"depose", 562, 594, 3141 * time.Millisecond, 0xa279f32e4a96b9c3},
			{"heal", 340, 603, 3850 * time.Millisecond, 0xd2e0a3d2bf7ea8fe},
			{"cut links", 327, 328, cut * time.Millisecond, 0x184d45019d7ce88e},
			{"depose", 789, 266, 3793 * time.Millisecond, 0x53e75416f5ec2a54},
		})
		for _, f := range r.Failures {
			t.Errorf("links cut for %d ms: %s", cut, f)
		}
	}
}
