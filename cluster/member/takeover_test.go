package member

import (
	"errors"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard"
)

// Any other error of choose clears the worker.
func TestTakeoverWaitsForASlowOwner(t *testing.T) {
	v := &state.View{Owners: [][]state.Owner{{{Name: "dead"}, {Name: "slow"}}}}
	for _, alive := range []bool{true, false} {
		m := &Member{began: time.Now().Add(-time.Hour)}
		reachable := func(name string) bool { return alive && name == "slow" }
		_, err := (&takeover{m: m}).choose(v, map[string]labels{"self": {}}, shard.AllStripes, reachable)
		if err == nil || errors.Is(err, errAbsent) != alive {
			t.Errorf("the silent owner is alive: %v; error: %v", alive, err)
		}
	}
}
