package api

// Replicas is the response of /replicas.
type Replicas struct {
	Replicas int `json:"replicas"` // as configured; a cluster with fewer nodes keeps one per node
}
