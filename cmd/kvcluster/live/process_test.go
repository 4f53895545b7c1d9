package live

import (
	"testing"

	"github.com/kvcluster/kvcluster/router/api"
)

func TestProcessText(t *testing.T) {
	for want, p := range map[string]*api.Process{
		"unknown": nil,
		"memory unknown   CPUs 2   lanes not pinned": {CPUs: 2},
		"memory 70 MiB of 512 MiB   CPUs 8   lanes pinned to CPUs 2-5,8": {
			Resident: 70 << 20, MemoryLimit: 512 << 20, CPUs: 8, PinnedCPUs: []int{2, 3, 4, 5, 8},
		},
		"memory unknown   CPUs 8 on NUMA node 0   loops 5   lanes not pinned": {
			CPUs: 8, Placement: api.Placement{Loops: 5, NUMANode: new(0), UsableNUMANodes: []int{0}},
		},
		"memory unknown   CPUs 8   lanes not pinned\n            this node spans 2 NUMA nodes; to keep memory local, run one on each with --numa-node N --per-socket": {
			CPUs: 8, Placement: api.Placement{UsableNUMANodes: []int{0, 1}},
		},
	} {
		if got := processText(p); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
