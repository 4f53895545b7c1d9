package registry

// PresenceEndpoint names the record by which a query server is known even while it gets no queries. Dynamo ignores it.
const PresenceEndpoint = "kv_indexer_kvcluster"

// State is that of a query server in one component.
type State string

// The states.
const (
	Loading  State = "loading"  // its nodes lack some of the workers' caches
	Loaded   State = "loaded"   // it can take records
	Stopping State = "stopping" // it gives up its records
	// LockedOut has got no queries while other indexers did.
	LockedOut State = "locked_out"

	// A shadow gets records only after a switch.
	ShadowLoading State = "shadow_loading"
	ShadowLoaded  State = "shadow_loaded"
)

// Reach says whether frontends have reached a query server.
type Reach string

// The values of Reach.
const (
	Unconfirmed Reach = "unconfirmed"
	Confirmed   Reach = "confirmed" // it has served a frontend since it last got a record
)

// Note is what kvcluster adds to an Endpoint record. Dynamo ignores it, and writes none.
type Note struct {
	// In a presence record:
	State State  `json:"state,omitempty"`
	Name  string `json:"name,omitempty"` // the query server's host name and port
	Reach Reach  `json:"reach,omitempty"`

	// In a record that leads to a query server:
	Holder  uint64 `json:"holder,omitempty"`  // the instance ID of its presence record
	Interim bool   `json:"interim,omitempty"` // that query server yields to the fallback while it loads; a forced switch leaves it unset
	Origin  Target `json:"origin,omitzero"`   // the indexer of Dynamo that it led to; written until release 1.0

	// In a record that leads to Dynamo's indexer:
	Chosen bool `json:"chosen,omitempty"` // a switch chose this indexer; written until release 1.0

	// In a Fallback:
	Owner Owner `json:"owner,omitempty"` // of the file that it was copied from

	Side Side `json:"side,omitempty"` // of a Choice
}

// Target is the process that an Endpoint record leads to.
type Target struct {
	TCP   string `json:"tcp"`
	Codec string `json:"codec"`
	Lease int64  `json:"lease"` // in etcd, where the record expires with that process
	Owner Owner  `json:"owner,omitempty"`
}

// Target returns where an Endpoint leads.
func (r *Record) Target() Target { return Target{r.Transport.TCP, r.Codec, r.lease, r.owner} }

// LeadingTo returns the same instance of an Endpoint with another target and note.
func (r *Record) LeadingTo(t Target, note Note) *Record {
	next := *r
	next.Transport = Transport{TCP: t.TCP}
	next.Codec = t.Codec
	next.lease = t.Lease
	next.owner = t.Owner
	next.Note = note
	return &next
}
