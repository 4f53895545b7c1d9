package api

// ClusterHeader holds a cluster ID. A member sets it in every response. In a request it is optional, and a member
// of another cluster responds with status 421 and does nothing.
const ClusterHeader = "X-Kvcluster-Cluster"
