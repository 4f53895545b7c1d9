package registry

// Two types of record outlive kvcluster's processes, and Dynamo reads neither.
const (
	// Choice names the indexer that a deployment was last switched to.
	Choice = "Choice"
	// Fallback is the Endpoint of an indexer of Dynamo, as it was before a query server took it. It has that indexer's lease in etcd,
	// and is in that indexer's resource in Kubernetes.
	Fallback = "Fallback"
)

const storedBucket = "kvcluster"

// Side is one of the two kinds of indexer.
type Side string

// The sides.
const (
	KVCluster Side = "kvcluster"
	Dynamo    Side = "dynamo"
)

// NewChoice returns a Choice and its place.
func NewChoice(deployment string, side Side) (Key, *Record) {
	key := Key{Bucket: storedBucket, Name: "choice/" + deployment}
	return key, &Record{Type: Choice, Namespace: deployment, Note: Note{Side: side}}
}

// NewFallback returns the Fallback for the Endpoint at key, and its place.
func NewFallback(key Key, endpoint *Record) (Key, *Record) {
	r := endpoint.LeadingTo(endpoint.Target(), Note{Owner: endpoint.owner})
	r.Type = Fallback
	return Key{Resource: key.Resource, Bucket: storedBucket, Name: "fallback/" + r.Key()}, r
}

// Restored returns the Endpoint of the Fallback at key, and the place where its indexer had announced it.
func (r *Record) Restored(key Key) (Key, *Record) {
	endpoint := r.LeadingTo(r.Target(), Note{})
	endpoint.Type = Endpoint
	return Key{Resource: key.Resource, Bucket: endpointBucket, Name: r.Key()}, endpoint
}
