package server

import (
	"slices"

	"github.com/kvcluster/kvcluster/router/api"
)

var (
	descNoQueryServer = desc("kvcluster_query_servers_missing", "1 when a Dynamo deployment's workers are alive, and all query servers that served it have stopped.")
	descFailing       = desc("kvcluster_deployment_failing", "1 when some or all requests of a Dynamo deployment fail for lack of a working indexer.", "deployment")
	descUnconfirmed   = desc("kvcluster_deployment_unconfirmed", "1 when a query server of a Dynamo deployment has served no frontend since it was announced, or is locked out.", "deployment")

	descRouters  = desc("kvcluster_routers", "Proxies, endpoint pickers and query servers that report to the cluster, or have stopped without a shutdown.", "state")
	descRanksOut = desc("kvcluster_routed_ranks_out", "Ranks that are out of service at one router or more, not counting drained ranks.")
)

func (e emitter) routing(s *api.RoutingSummary, deployments []api.Deployment) {
	vanished := 0
	for _, x := range s.Routers {
		if x.Vanished {
			vanished++
		}
	}
	e.Gauge(descRouters, float64(len(s.Routers)-vanished), "reporting")
	e.Gauge(descRouters, float64(vanished), "vanished")
	e.Gauge(descNoQueryServer, oneIf(slices.ContainsFunc(deployments, api.Deployment.Abandoned)))
	for _, d := range deployments {
		e.Gauge(descFailing, oneIf(d.Failure != ""), d.Name)
		e.Gauge(descUnconfirmed, oneIf(d.Unconfirmed != ""), d.Name)
	}
	e.Gauge(descRanksOut, float64(s.RanksOut))
}

var (
	descQueried = desc("kvcluster_queried_blocks_total", "Blocks in the prompts that this node was asked to score.")
	descMatched = desc("kvcluster_matched_blocks_total", "Queried blocks that the best rank held, in any tier.")
)

func (e emitter) matches(t api.Matches) {
	e.Counter(descQueried, t.QueriedBlocks)
	e.Counter(descMatched, t.MatchedBlocks)
}
