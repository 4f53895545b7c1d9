package server

import "github.com/kvcluster/kvcluster/router/api"

func (r *Router) describeLoads(members []api.Member) {
	loads := r.cluster.NodeLoads()
	for i, m := range members {
		if l, known := loads[m.Name]; known && m.Alive {
			members[i].Load = &l
		}
	}
}
