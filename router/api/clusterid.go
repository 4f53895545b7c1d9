package api

// ClusterHeader holds a cluster ID. A member sets it in every response. In a request it is optional, and a member
// of another cluster responds with status 421 and does nothing.
const ClusterHeader = "X-Kvcluster-Cluster"

// CatalogHeader holds the Raft index of the latest change of the workers that a node has applied. A query response
// reflects a /register or /unregister call if its index is at least that of the call's response.
const CatalogHeader = "X-Kvcluster-Catalog"
