package node

import (
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/cluster/state"
)

func TestSpellingsOfAMachineAreOneMachine(t *testing.T) {
	long := strings.Repeat("a", 100)
	for given, same := range map[string]string{"ESX-01": "esx-01", "esx-01 ": "esx-01", "\tesx-01\r": "esx-01", " ": "", strings.ToUpper(long): long} {
		if got, want := machineName(given), machineName(same); got != want {
			t.Errorf("--machine %q is %q, want %q", given, got, want)
		}
	}

	// Older nodes announce what they were given.
	v := &state.View{Members: []state.Member{{Name: "a", Machine: "esx-01"}, {Name: "b", Machine: "ESX-01"}, {Name: "c", Machine: "esx-01 "}, {Name: "d", Machine: "esx-02"}}}
	if m := v.Machines(); m["a"] != m["b"] || m["a"] != m["c"] || m["a"] == m["d"] {
		t.Errorf("placement assumes %q", m)
	}
	if shared := describeMachines(v, nil); len(shared) != 1 || len(shared[0].Nodes) != 3 {
		t.Errorf("the status has %+v", shared)
	}
}
