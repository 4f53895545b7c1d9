package member

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/kvcluster/kvcluster/cluster/member/internal/peers"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/cluster/stream"
	"github.com/kvcluster/kvcluster/indexer/losses"
)

const (
	// methodLosses takes a list of losses.Loss in msgpack.
	methodLosses  = "ingest.losses"
	lossesTimeout = time.Second
)

// lossSharer sends each member's process the losses that it has not acknowledged, so that events_lost and
// memory_limit survive a failover. Like the backlog notices, it bypasses Raft.
type lossSharer struct {
	Peers  *peers.Directory
	Ingest *stream.Manager
}

func (s lossSharer) serve(_ context.Context, peer string, req []byte) ([]byte, error) {
	var list []losses.Loss
	if err := state.Unmarshal(req, &list); err != nil {
		return nil, fmt.Errorf("losses from %s: %w", peer, err)
	}
	s.Ingest.MergeLosses(list)
	return nil, nil
}

// Run sends the losses until ctx is done.
func (s lossSharer) Run(ctx context.Context) error {
	s.Peers.Handle(methodLosses, s.serve)
	acknowledged := map[uint64]uint64{} // versions of this node's table, by boot ID
	for nextPoll(ctx) {
		members := s.Peers.Others()
		versions := make([]uint64, len(members))
		var calls sync.WaitGroup
		for i, x := range members {
			versions[i] = acknowledged[x.Boot]
			list, current := s.Ingest.LossesSince(versions[i])
			switch {
			case len(list) == 0:
				versions[i] = current
			case s.Peers.Alive(x.Name):
				calls.Go(func() {
					if s.send(ctx, x.Name, list) == nil {
						versions[i] = current
					}
				})
			}
		}
		calls.Wait()
		clear(acknowledged)
		for i, x := range members {
			acknowledged[x.Boot] = versions[i]
		}
	}
	return nil
}

func (s lossSharer) send(ctx context.Context, peer string, list []losses.Loss) error {
	req, err := msgpack.Marshal(list)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, lossesTimeout)
	defer cancel()
	_, err = s.Peers.Call(ctx, peer, methodLosses, req)
	return err
}
