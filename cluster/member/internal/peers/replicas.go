package peers

import (
	"context"
	"fmt"

	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/indexer"
)

// MaxDump limits the size of one peer's dump of one slot, in bytes.
const MaxDump = 512 << 20

// RequestResync notifies a slot's ingest node that the replica on this node has gone out of sync.
func (d *Directory) RequestResync(ctx context.Context, ingestNode string, h indexer.Header) error {
	_, err := d.Call(ctx, ingestNode, wire.MethodResyncRequest, wire.AppendResyncRequest(nil, h))
	return err
}

// Peek implements search.Deps.Peek. It fails if the peer omits a requested partition.
func (d *Directory) Peek(
	ctx context.Context, peer string, g indexer.GroupID, s indexer.Slot, incarnation uint64,
	partitions []indexer.PartitionID, visit func(indexer.PartitionID, indexer.Extent) error,
) error {
	req := wire.PeekRequest{
		SlotIncarnation: wire.SlotIncarnation{Group: g, Slot: s, Incarnation: incarnation},
		Partitions:      partitions,
	}
	replicas, err := wire.Peek(ctx, d.Caller(peer), req, MaxDump)
	if err != nil {
		return err
	}
	received := map[indexer.PartitionID]bool{}
	for _, replica := range replicas {
		received[replica.Partition] = true
		for _, extent := range replica.Extents {
			if err := visit(replica.Partition, extent); err != nil {
				return err
			}
		}
	}
	for _, p := range partitions {
		if !received[p] {
			return fmt.Errorf("%s has no complete replica of slot %d in partition %d", peer, s, p)
		}
	}
	return nil
}
