package client

import (
	"net/http"
	"sync"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/shard/keyspace"
)

// maxHintedPartitions bounds the hints. It exceeds the partitions of any cluster.
const maxHintedPartitions = 1 << 16

// ownerHints is what api.OwnersHeader has shown of the shard map. An outdated hint costs one RPC, because the node that
// no longer owns the partition responds with a new one. A partition that gets striped keeps its last hint, which only
// changes the order of the nodes' turns. The zero value is ready, and safe for concurrent use.
type ownerHints struct {
	mu     sync.Mutex
	groups map[indexGroup]api.OwnerHint // the latest, for its group's number and block size
	owners map[uint32][]string          // by partition
}

func (h *ownerHints) observe(q *Query, response http.Header) {
	header := response.Get(api.OwnersHeader)
	if header == "" {
		return
	}
	hint, ok := api.ParseOwnerHint(header)
	if !ok {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.groups == nil || len(h.groups) > maxTables || len(h.owners) > maxHintedPartitions {
		h.groups = map[indexGroup]api.OwnerHint{}
		h.owners = map[uint32][]string{}
	}
	h.groups[indexGroup{q.Model, q.Group}] = hint
	h.owners[hint.Partition] = hint.Owners
}

// of returns the names of the members that probably own a query's partition, if any are known. hashBlocks is
// Options.HashBlocks.
func (h *ownerHints) of(q *Query, hashBlocks func(Query, int) []uint64) []string {
	h.mu.Lock()
	group, known := h.groups[indexGroup{q.Model, q.Group}]
	h.mu.Unlock()
	if !known {
		return nil
	}
	hashes := leadingHashes(*q, int(group.BlockSize), hashBlocks)
	if len(hashes) == 0 {
		return nil
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.owners[keyspace.Partition(group.Partitions, group.Group, hashes[0])]
}

// leadingHashes returns at least the first local hash of a prompt, unless it has none or the client cannot compute it.
func leadingHashes(q Query, blockSize int, hashBlocks func(Query, int) []uint64) []uint64 {
	switch {
	case q.Hashes != nil:
		return q.Hashes
	case q.Hashed.Size == blockSize:
		return q.Hashed.Hashes
	case hashBlocks == nil || len(q.Tokens) < blockSize:
		return nil
	case len(q.Multimodal) == 0: // an item could reach beyond the first block
		q.Tokens = q.Tokens[:blockSize]
	}
	return hashBlocks(q, blockSize)
}
