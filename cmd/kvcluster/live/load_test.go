package live

import (
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/router/api"
)

func TestTableShowsEventLoads(t *testing.T) {
	var out strings.Builder
	err := Table(&out, "", nil, &Snapshot{Cluster: &api.Cluster{Balance: 1.02, EventBalance: 3}, Nodes: []api.Member{
		{Name: "old"}, {Name: "new", Load: &api.NodeLoad{EventBytes: 6.5e6, Loop: 0.4, Lane: 0.2, CPU: 0.3, Card: 0.05, CardSpeed: 1e9}},
	}}, 0)
	for _, want := range []string{"balance 1.02 by blocks, 3.00 by events", "events 6.5MB/s   loop 40 %   lane 20 %   CPU 30 %   network 5 % of 1Gbit/s"} {
		if err != nil || strings.Count(out.String(), want) != 1 {
			t.Errorf("want %q once: %v\n%s", want, err, &out)
		}
	}
}
