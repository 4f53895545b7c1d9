package member

import (
	"errors"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard"
)

// choose must return errAbsent while a silent owner is alive, because any other error clears the worker.
func TestAdoptionWaitsForASlowOwner(t *testing.T) {
	v := &state.View{Owners: [][]state.Owner{{{Name: "dead"}, {Name: "slow"}}}}
	for _, alive := range []bool{true, false} {
		m := &Member{began: time.Now().Add(-time.Hour)}
		reachable := func(name string) bool { return alive && name == "slow" }
		_, err := (&adopter{m: m}).choose(v, map[string]ownerReport{"self": {}}, shard.AllStripes, reachable)
		if err == nil || errors.Is(err, errAbsent) != alive {
			t.Errorf("the silent owner is alive: %v; error: %v", alive, err)
		}
	}
}
