package control

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
)

// withdrawEvery is how often a process that ends before it has joined tells the others.
const withdrawEvery = 100 * time.Millisecond

// Withdraw takes back the joining of this process: if the log calls it a member, it is
// removed, unless others need it (ErrNeeded, ErrMajority). It returns when the cluster knows.
// It asks other nodes, since the log may never have come here, and again while none of them
// knows of a member: the leader may be about to take it in.
func (c *Control) Withdraw(ctx context.Context) error {
	for {
		var err error
		for id, p := range c.peers() {
			if !p.Alive || id == c.cfg.Self.ServerID {
				continue
			}
			var answer []byte
			actx, cancel := context.WithTimeout(ctx, askTimeout) // the first answer may be lost
			answer, err = c.ask(actx, p.Name, methodWithdraw)
			cancel()
			if err == nil && len(answer) > 0 {
				return nil
			}
		}
		if errors.Is(err, ErrNeeded) || errors.Is(err, ErrMajority) {
			return err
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

// serveWithdraw removes a process that ends before it has joined.
func (c *Control) serveWithdraw(ctx context.Context, _ string, req []byte) ([]byte, error) {
	var who identity
	if err := state.Unmarshal(req, &who); err != nil {
		return nil, err
	}
	v := c.View()
	for _, m := range v.Members {
		if m.ServerID != who.ServerID || m.Boot != who.Boot {
			continue
		}
		if p, alone := c.alone(m.Name); alone {
			return nil, fmt.Errorf("%w: only %s has partition %d", ErrNeeded, m.Name, p)
		}
		return []byte{1}, c.Remove(ctx, m.Name, true)
	}
	if v.WasRemoved(who.ServerID, who.Boot) {
		return []byte{1}, nil
	}
	return nil, nil
}

// alone returns a partition with a stripe that can be read at one member and nowhere else.
func (c *Control) alone(name string) (partition uint32, alone bool) {
	v := c.View()
	for p, owners := range v.Owners {
		unique := v.Owned(uint32(p), name)
		for _, o := range owners {
			if m, ok := v.Member(o.Name); ok && o.Name != name && o.Boot == m.Boot && c.seemsAlive(m) {
				unique &= o.Except
			}
		}
		if unique != 0 {
			return uint32(p), true
		}
	}
	return 0, false
}
