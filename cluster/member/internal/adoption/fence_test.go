package adoption

import (
	"testing"

	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard"
)

// A failover is marked until its replay ends, so it may continue from any intact replica. A handover may not.
func TestHandoverAdoptsOnlyReplicasOfTheOutgoingNode(t *testing.T) {
	const earlier, outgoing, successor = 10, 20, 30
	v := &state.View{Owners: [][]state.Owner{{{Name: "a"}}}}
	released := state.Handover{Step: state.HandoverRelease, FromEpoch: outgoing}
	for name, c := range map[string]struct {
		handover state.Handover
		replica  wire.AppliedPosition
		usable   bool
	}{
		"in sync":                        {released, wire.AppliedPosition{Current: true, AssignmentEpoch: outgoing}, true},
		"carried by an earlier attempt":  {released, wire.AppliedPosition{Current: true, AssignmentEpoch: successor}, true},
		"out of sync":                    {released, wire.AppliedPosition{AssignmentEpoch: outgoing}, false},
		"left open in an earlier epoch":  {released, wire.AppliedPosition{Current: true, AssignmentEpoch: earlier}, false},
		"failover from an older replica": {state.Handover{}, wire.AppliedPosition{AssignmentEpoch: earlier}, true},
	} {
		response := wire.AppliedPositions{Cursor: wire.Cursor{Sequence: 8}, Replicas: []wire.AppliedPosition{c.replica}}
		r := reportOf(v, "a", shard.AllStripes, response, c.handover)
		if (len(r.replicas) == 1) != c.usable || (r.cursor == response.Cursor) != c.usable {
			t.Errorf("%s: report %+v; want usable: %t", name, r, c.usable)
		}
	}
}
