package metrics

import "github.com/kvcluster/kvcluster/router/api"

// Node is the part of a node's state that has the types of package api.
type Node struct {
	Name        string
	Members     []api.Member
	Backlogs    []api.Backlog
	Matches     api.Matches // since the node started
	Routing     api.RoutingSummary
	Deployments []api.Deployment
}

// Node emits the metrics of a node's backlogs, load, routers and matches.
func (e Emitter) Node(n *Node) {
	e.backlogs(n.Backlogs, n.Name)
	e.loads(n.Members, n.Name)
	e.routing(&n.Routing, n.Deployments)
	e.matches(n.Matches)
}
