package server

import "github.com/kvcluster/kvcluster/router/api"

// Loads is a Cluster that measures how full its nodes are.
type Loads interface {
	// NodeLoads returns the loads that are known, by node name.
	NodeLoads() map[string]api.NodeLoad
}

func (r *Router) describeLoads(members []api.Member) {
	loads := r.cluster.NodeLoads()
	for i, m := range members {
		if l, known := loads[m.Name]; known && m.Alive {
			members[i].Load = &l
		}
	}
}
