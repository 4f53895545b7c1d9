package api

// The parties that can drain a worker. Each undoes only its own drain.
const (
	ByOperator  = "operator"
	ByDiscovery = "discovery"
)

// Drain is the response of POST /drain and POST /undrain: the worker's state afterwards.
type Drain struct {
	Instance  ID       `json:"instance_id"`
	Draining  bool     `json:"draining"`
	DrainedBy []string `json:"drained_by,omitempty"`
}
