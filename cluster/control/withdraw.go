package control

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
)

// withdrawEvery is the delay between Withdraw's attempts.
const withdrawEvery = 100 * time.Millisecond

// Withdraw undoes this process's join. If the log lists it as a member, it is removed, unless the cluster
// needs it. Withdraw returns once the removal is committed. It works through other nodes, because this
// node may never have received the log. It retries while they do not know the member, because the leader
// may be about to admit it.
//
// A peer refuses with ErrNeeded or ErrMajority. Peers of version 0.3 send no code for those errors, so
// Withdraw retries until ctx ends if only they refuse.
func (c *Control) Withdraw(ctx context.Context) error {
	for {
		var refusal error
		for id, p := range c.peers() {
			if !p.Alive || id == c.cfg.Self.ServerID {
				continue
			}
			attemptCtx, cancel := context.WithTimeout(ctx, rpcTimeout) // the first response may be lost
			response, err := c.callWithIdentity(attemptCtx, p.Name, methodWithdraw)
			cancel()
			if err == nil && len(response) > 0 {
				return nil
			}
			if errors.Is(err, ErrNeeded) || errors.Is(err, ErrMajority) {
				refusal = err
			}
		}
		if refusal != nil {
			return refusal
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("cancel the join of %s: %w", c.cfg.Self.Name, ctx.Err())
		case <-c.removed:
			return nil
		case <-time.After(withdrawEvery):
		}
	}
}

// serveWithdraw removes a process that is exiting before it has finished joining.
func (c *Control) serveWithdraw(ctx context.Context, _ string, req []byte) ([]byte, error) {
	var requester identity
	if err := state.Unmarshal(req, &requester); err != nil {
		return nil, err
	}
	v := c.View()
	for _, m := range v.Members {
		if m.ServerID != requester.ServerID || m.Boot != requester.Boot {
			continue
		}
		if p, alone := c.soleOwnedPartition(m.Name); alone {
			return nil, fmt.Errorf("%w: only %s has partition %d", ErrNeeded, m.Name, p)
		}
		return []byte{1}, c.Remove(ctx, m.Name, true)
	}
	if v.WasRemoved(requester.ServerID, requester.Boot) {
		return []byte{1}, nil
	}
	return nil, nil
}

// soleOwnedPartition returns a partition in which a member owns a stripe that no other live member serves.
func (c *Control) soleOwnedPartition(name string) (partition uint32, found bool) {
	v := c.View()
	for p, owners := range v.Owners {
		soleStripes := v.Owned(uint32(p), name)
		for _, o := range owners {
			m, isMember := v.Member(o.Name)
			inSync := isMember && o.Boot == m.Boot
			if o.Name != name && inSync && c.seemsAlive(m) {
				soleStripes &= o.Except
			}
		}
		if soleStripes != 0 {
			return uint32(p), true
		}
	}
	return 0, false
}
