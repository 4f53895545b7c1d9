package control

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster/gossip"
	"github.com/kvcluster/kvcluster/cluster/raftlog"
	"github.com/kvcluster/kvcluster/cluster/state"
)

const (
	// admissionCheckInterval is how long a node waits for admission or for a leader before it requests
	// the reason from its peers. It is also the interval between such requests.
	admissionCheckInterval = 2 * time.Second
	// rpcTimeout limits one RPC about this node's membership.
	rpcTimeout = 500 * time.Millisecond
)

// follow is the duty of every node but the leader. If this node is not a member or has no leader, it
// requests the reason from its peers. A server that was removed during a network partition has no
// other way to learn of its removal.
func (c *Control) follow(ctx context.Context, peers map[string]gossip.Peer) {
	_, hasLeader := c.deps.Log.Leader()
	if c.isMember() {
		c.setRefusal("")
	}
	if hasLeader {
		c.setNewerVoters(nil)
	}
	if c.isMember() && hasLeader {
		c.lastAdmissionCheck = time.Now()
		return
	}
	if time.Since(c.lastAdmissionCheck) < admissionCheckInterval {
		return
	}
	c.lastAdmissionCheck = time.Now()
	if !hasLeader {
		c.statusRPCs.Go(func() { c.learnVoters(ctx, peers) })
	}
	c.checkAdmission(ctx, peers)
}

// checkAdmission asks one peer after another whether this process is refused or removed, until one knows.
func (c *Control) checkAdmission(ctx context.Context, peers map[string]gossip.Peer) {
	admissionErr := errNoPeers
	for _, id := range slices.Sorted(maps.Keys(peers)) {
		if !peers[id].Alive {
			continue
		}
		attemptCtx, cancel := context.WithTimeout(ctx, rpcTimeout)
		text, err := c.callWithIdentity(attemptCtx, peers[id].Name, methodWhy)
		cancel()
		switch {
		case errors.Is(err, ErrRemoved):
			c.noteRemoved()
			return
		case err == nil:
			c.setAdmissionErr(nil)
			c.setRefusal(string(text))
			return
		}
		if ctx.Err() != nil {
			return
		}
		if !errors.Is(admissionErr, raftlog.ErrNoLeader) {
			cause := cmp.Or(errors.Unwrap(err), err) // operators see this text, so omit the RPC method
			admissionErr = fmt.Errorf("%s: %w", peers[id].Name, cause)
		}
	}
	c.setAdmissionErr(admissionErr)
}

// errNoPeers means that this node has found no peer from which to request its admission status.
var errNoPeers = errors.New("no member has been discovered yet")

// setAdmissionErr records why no peer reported this node's admission status. nil means that one did.
func (c *Control) setAdmissionErr(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.admissionErr = err
}

// isMember reports whether the log lists this process, by server ID and boot ID.
func (c *Control) isMember() bool {
	m, ok := c.View().Member(c.cfg.Self.Name)
	return ok && m.ServerID == c.cfg.Self.ServerID && m.Boot == c.cfg.Self.Boot
}

// setRefusal records why this node is refused, or "", and wakes WaitMember if that has changed.
func (c *Control) setRefusal(text string) {
	c.mu.Lock()
	same := c.mu.refusalReason == text
	c.mu.refusalReason = text
	c.mu.Unlock()
	if same {
		return
	}
	if text != "" {
		c.log.Warn("the cluster has not admitted this node", "reason", text)
	}
	c.changed.Notify()
}

// WaitMember blocks until the log lists this process as a member. It fails with ErrRefused and the
// reason if the cluster refuses the process, with ErrRemoved, or with ctx's error.
func (c *Control) WaitMember(ctx context.Context) error {
	for {
		changed := c.changed.Next()
		if c.isMember() {
			return nil
		}
		c.mu.Lock()
		why := c.mu.refusalReason
		c.mu.Unlock()
		if why != "" {
			return fmt.Errorf("%w: %s", ErrRefused, why)
		}
		select {
		case <-changed:
		case <-c.removed:
			return ErrRemoved
		case <-ctx.Done():
			return fmt.Errorf("wait to become a member: %w", ctx.Err())
		}
	}
}

const (
	// proposeTimeout limits one attempt, so that a hung leader does not use up the caller's deadline.
	proposeTimeout = 3 * time.Second
	// The delay between attempts doubles from minRetryDelay to maxRetryDelay.
	minRetryDelay = 20 * time.Millisecond
	maxRetryDelay = 500 * time.Millisecond
)

// Propose implements local.Log. It assigns the command an ID if it has none, sends it to the leader,
// and retries until the outcome is known or ctx is done. It retries with exponential backoff, and
// immediately when a new leader is elected.
func (c *Control) Propose(ctx context.Context, cmd state.Command) (state.Result, error) {
	if cmd.ID == ([16]byte{}) {
		cmd.ID = newID()
	}
	for pause := minRetryDelay; ; pause = min(2*pause, maxRetryDelay) {
		elected := c.deps.Log.NextLeader()
		attemptCtx, cancel := context.WithTimeout(ctx, proposeTimeout)
		r, err := c.deps.Log.Propose(attemptCtx, cmd)
		cancel()
		if err == nil {
			return r, nil
		}
		retry := lostLeadership(err) || errors.Is(err, context.DeadlineExceeded)
		if !retry || ctx.Err() != nil {
			return state.Result{}, err
		}
		select {
		case <-time.After(pause):
		case <-elected:
		case <-ctx.Done():
			return state.Result{}, fmt.Errorf("%w (%w)", err, ctx.Err())
		case <-c.removed:
			return state.Result{}, ErrRemoved
		}
	}
}

func newID() (id [16]byte) {
	_, _ = rand.Read(id[:]) // crypto/rand.Read never fails (it aborts the process)
	return id
}
