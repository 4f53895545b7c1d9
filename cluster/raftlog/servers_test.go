package raftlog

import (
	"slices"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"
)

// A server may take the address of any other server. The previous holder has a placeholder until it is added
// with a new address.
func TestAddressReuse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t, "a", "b", "c")
		defer r.close()
		r.bootstrap()
		r.isolate("c")
		for _, s := range []struct {
			id raft.ServerID
			at raft.ServerAddress
		}{{"x", "1"}, {"y", "1"}, {"x", "2"}, {"y", "2"}, {"x", "1"}, {"z", "c"}} {
			if err := r.logs["a"].AddServer(s.id, s.at); err != nil {
				t.Fatalf("%s at %s: %v", s.id, s.at, err)
			}
		}
		got, err := r.logs["a"].Servers()
		if err != nil {
			t.Fatal(err)
		}
		want := []Server{{"a", "a", true}, {"b", "b", true}, {"c", "nowhere/c", true}, {"x", "1", false}, {"y", "2", false}, {"z", "c", false}}
		if !slices.Equal(got, want) {
			t.Errorf("servers %v, want %v", got, want)
		}
		if !got[2].Nowhere() || got[3].Nowhere() {
			t.Error("c is nowhere, x is not")
		}
	})
}
