package memory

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

// Succession implements stream.Succession.
type Succession struct {
	*recency.Orders
	peers *peers.Directory
}

// NewSuccession returns a Succession that adds the orders of other nodes to orders.
func NewSuccession(directory *peers.Directory, orders *recency.Orders) Succession {
	directory.Handle(methodOrderOfUse, func(_ context.Context, _ string, req []byte) ([]byte, error) {
		received, err := recency.Decode(req)
		orders.Put(received...)
		return nil, err
	})
	return Succession{Orders: orders, peers: directory}
}

// Send implements stream.Succession.
func (s Succession) Send(successor string, order recency.Order) {
	s.peers.Notify(successor, methodOrderOfUse, recency.Encode(order))
}

// Uses tells ingest nodes which of their blocks the queries at this owner match.
type Uses struct {
	peers  *peers.Directory
	ingest *stream.Manager
	index  indexer.Index
}

// NewUses returns a Uses that accepts the samples of other owners.
func NewUses(directory *peers.Directory, manager *stream.Manager, index indexer.Index) *Uses {
	u := &Uses{peers: directory, ingest: manager, index: index}
	directory.Handle(methodUse, u.serve)
	return u
}

// Run samples the queries until ctx is done.
func (u *Uses) Run(ctx context.Context) error {
	u.ingest.SampleUses(ctx, u.index, u.send)
	return nil
}

func (u *Uses) send(use indexer.Use) {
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

func (u *Uses) serve(_ context.Context, peer string, req []byte) ([]byte, error) {
	var use indexer.Use
	if _, err := binary.Decode(req, binary.LittleEndian, &use); err != nil {
		return nil, fmt.Errorf("use of a block at %s: %w", peer, err)
	}
	u.ingest.NoteUse(use)
	return nil, nil
}
