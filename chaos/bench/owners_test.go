package bench_test

import (
	"fmt"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/driver"
	"github.com/kvcluster/kvcluster/chaos/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/chaos/testtier"
)

// Without hints, three fifths of the queries need another node's read.
func TestRoutersQueryTheOwners(t *testing.T) {
	testtier.System.Require(t)
	t.Parallel()
	bin := buildCommand(t)
	err := bench.Run(t.Context(), func(s *bench.Scenario) {
		const queries = 400
		cluster := driver.Start(s, driver.Pinned([]string{bin}, driver.DefaultReplicas, 1), 5)
		fleet := cluster.OpenFleet(pacedfleet.Config{Workers: 50, PromptBlocks: 8, Capacity: 64, OwnFirstBlocks: true})
		fleet.Load()
		router := cluster.RouterClient(driver.ReadyTimeout)
		rpcs := func() float64 { return driver.Scrape(cluster.Nodes()...).Sum("link_rpcs_total", `kind="made"`) }
		cluster.Await("the router to learn the owners", func() error {
			before := rpcs()
			for n := range queries {
				bench.Must(router.QueryRanks(s, fleet.Query(fleet.Newest(n%fleet.Workers).Tokens)))
			}
			if made := rpcs() - before; made > queries/4 {
				return fmt.Errorf("%d queries caused %.0f RPCs", queries, made)
			}
			return nil
		})
	})
	if err != nil {
		t.Fatal(err)
	}
}
