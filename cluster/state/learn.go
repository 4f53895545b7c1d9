package state

import "github.com/kvcluster/kvcluster/shard/catalog"

// Learn records traits that an ingest node has seen in the events of a group.
type Learn struct {
	Group  uint32         `msgpack:"Group"`
	Traits catalog.Traits `msgpack:"Traits"`
}
