package member

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/kvcluster/kvcluster/cluster/internal/losses"
	"github.com/kvcluster/kvcluster/cluster/state"
)

const (
	// methodLosses takes a list of losses.Loss in msgpack. Releases up to 0.4 reject it.
	methodLosses  = "ingest.losses"
	lossesTimeout = time.Second
)

func (m *Member) serveLosses(_ context.Context, peer string, req []byte) ([]byte, error) {
	var list []losses.Loss
	if err := state.Unmarshal(req, &list); err != nil {
		return nil, fmt.Errorf("losses from %s: %w", peer, err)
	}
	m.node.Ingest().MergeLosses(list)
	return nil, nil
}

// shareLosses sends each member's process the losses that it has not acknowledged, so that events_lost survives
// a failover. Like the backlog notices, it bypasses Raft.
func (m *Member) shareLosses(ctx context.Context) error {
	m.hub.Handle(methodLosses, m.serveLosses)
	acknowledged := map[uint64]uint64{} // versions of this node's table, by boot ID
	for m.wait(ctx, untilNextPoll()) {
		members := m.control.View().Members
		versions := make([]uint64, len(members))
		var calls sync.WaitGroup
		for i, x := range members {
			versions[i] = acknowledged[x.Boot]
			list, current := m.node.Ingest().LossesSince(versions[i])
			switch {
			case len(list) == 0 || x.Name == m.cfg.Self.Name:
				versions[i] = current
			case m.alive(x.Name):
				calls.Go(func() {
					if m.sendLosses(ctx, x.Name, list) == nil {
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

func (m *Member) sendLosses(ctx context.Context, peer string, list []losses.Loss) error {
	req, err := msgpack.Marshal(list)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, lossesTimeout)
	defer cancel()
	_, err = m.hub.Call(ctx, peer, methodLosses, req)
	return err
}
