package pressure

import (
	"testing"

	"github.com/kvcluster/kvcluster/cluster/internal/admission"
	"github.com/kvcluster/kvcluster/cluster/local"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

func TestBacklogMarksOnlyWhatItCanAffect(t *testing.T) {
	s := state.New()
	apply := func(c state.Command) {
		if err := s.Apply(s.Index()+1, c).Err(); err != nil {
			t.Fatal(err)
		}
	}
	apply(state.Command{Bootstrap: &state.BootstrapConfig{ClusterID: "c", Partitions: 1, Replicas: 1}})
	for _, name := range []string{"a", "b", "idle"} {
		apply(state.Command{Introduce: &state.Member{Name: name, ServerID: name, Boot: 1}})
	}
	apply(state.Command{Begin: &state.Begin{Moves: []state.Move{{To: "a"}}}})
	for worker, node := range map[string]string{"late": "a", "current": "a", "elsewhere": "b"} {
		apply(state.Command{Register: &state.Registration{Node: node, Registration: catalog.Registration{
			Worker: worker, Group: catalog.GroupKey{Model: "m"}, BlockSize: 16, Endpoint: "tcp://w:1",
		}}})
	}
	r := rolesIn(s.View())
	for b, want := range map[local.Backlog]bool{
		{Node: "a", Replicas: true}: true, {Node: "b", Replicas: true}: false, {Node: "b"}: true, {Node: "idle"}: false,
	} {
		if r.affectsScores(b) != want {
			t.Errorf("%+v affects scores: %t", b, !want)
		}
	}
	named, anyStream := local.Backlog{Node: "a", Workers: admission.NewWorkerSet([]string{"late"})}, local.Backlog{Node: "a"}
	for worker, want := range map[string][2]bool{"late": {true, true}, "current": {false, true}, "elsewhere": {}, "unknown": {}} {
		if got := [2]bool{r.delays(named, worker), r.delays(anyStream, worker)}; got != want {
			t.Errorf("%s is delayed by a backlog with and without names: %v", worker, got)
		}
	}
}
