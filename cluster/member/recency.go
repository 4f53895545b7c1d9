package member

import (
	"context"
	"encoding/binary"
	"fmt"

	"github.com/kvcluster/kvcluster/cluster/internal/recency"
	"github.com/kvcluster/kvcluster/cluster/member/internal/peers"
	"github.com/kvcluster/kvcluster/cluster/stream"
	"github.com/kvcluster/kvcluster/indexer"
)

// Both RPCs are hints about what to drop last, so the sender neither awaits nor repeats them.
const (
	methodUse        = "ingest.use"          // an indexer.Use, little-endian
	methodOrderOfUse = "ingest.order_of_use" // see recency.Encode
)

// succession implements stream.Succession.
type succession struct {
	*recency.Orders
	peers *peers.Directory
}

// newSuccession returns a succession that adds the orders of other nodes to orders.
func newSuccession(directory *peers.Directory, orders *recency.Orders) succession {
	directory.Handle(methodOrderOfUse, func(_ context.Context, _ string, req []byte) ([]byte, error) {
		received, err := recency.Decode(req)
		orders.Put(received...)
		return nil, err
	})
	return succession{Orders: orders, peers: directory}
}

// Send implements stream.Succession.
func (s succession) Send(successor string, order recency.Order) {
	s.peers.Notify(successor, methodOrderOfUse, recency.Encode(order))
}

// useSampler tells ingest nodes which of their blocks the queries at this owner match.
type useSampler struct {
	peers  *peers.Directory
	ingest *stream.Manager
	index  indexer.Index
}

// newUseSampler returns a useSampler that accepts the samples of other owners.
func newUseSampler(directory *peers.Directory, manager *stream.Manager, index indexer.Index) *useSampler {
	u := &useSampler{peers: directory, ingest: manager, index: index}
	directory.Handle(methodUse, u.serve)
	return u
}

// Run samples the queries until ctx is done.
func (u *useSampler) Run(ctx context.Context) error {
	u.ingest.SampleUses(ctx, u.index, u.send)
	return nil
}

func (u *useSampler) send(use indexer.Use) {
	v := u.peers.View()
	source, _ := v.Catalog.SlotSource(uint32(use.Group), uint32(use.Slot))
	switch node := v.Assignment(source.ID).Node; {
	case node == u.peers.Self():
		u.ingest.NoteUse(use)
	case u.peers.Alive(node):
		req, _ := binary.Append(nil, binary.LittleEndian, use) // a Use has a fixed size
		u.peers.Notify(node, methodUse, req)
	}
}

func (u *useSampler) serve(_ context.Context, peer string, req []byte) ([]byte, error) {
	var use indexer.Use
	if _, err := binary.Decode(req, binary.LittleEndian, &use); err != nil {
		return nil, fmt.Errorf("use of a block at %s: %w", peer, err)
	}
	u.ingest.NoteUse(use)
	return nil, nil
}
