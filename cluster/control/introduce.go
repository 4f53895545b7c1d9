package control

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvcluster/kvcluster/cluster/gossip"
	"github.com/kvcluster/kvcluster/cluster/raftlog"
	"github.com/kvcluster/kvcluster/cluster/state"
)

// introduction is an attempt to take a peer in that did not succeed.
type introduction struct {
	member state.Member
	index  uint64 // of the view then
	when   time.Time
}

// introduce takes in peers that are alive and not, or not as they are now, members.
// What one of them lacks keeps no other out.
func (c *Control) introduce(ctx context.Context, peers map[string]gossip.Peer) error {
	if err := c.take(ctx, c.cfg.Self, c.cfg.MaxProtocol); err != nil {
		return err
	}
	refused := map[identity]string{}
	defer func() {
		c.mu.Lock()
		c.mu.refused = refused
		c.mu.Unlock()
	}()
	var errs []error
	for _, id := range slices.Sorted(maps.Keys(peers)) {
		p := peers[id]
		if !p.Alive || p.Link == "" {
			continue // dead, or still starting: it says where its links are when it can be taken in
		}
		if c.awaitsReplacement(p, peers) {
			continue
		}
		if why := c.unfit(p); why != "" {
			refused[identity{p.ServerID, p.Boot}] = why
			continue
		}
		err := c.take(ctx, memberOf(p), p.HighestProtocol())
		var no *refusal
		switch {
		case errors.As(err, &no):
			refused[identity{p.ServerID, p.Boot}] = no.text
		case errors.Is(err, raftlog.ErrNoLeader), errors.Is(err, raftlog.ErrUnknownOutcome):
			return err
		case err != nil:
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// incompatible says why a peer cannot become a member under any name, or "".
func (c *Control) incompatible(p gossip.Peer) string {
	v, mismatch := c.View(), c.protocolMismatch(p.Protocol, p.HighestProtocol())
	switch {
	case p.ClusterID != "" && p.ClusterID != v.Cluster.ClusterID:
		return fmt.Sprintf("its data directory belongs to cluster %s, this is cluster %s: start it on another directory, or move that directory away", p.ClusterID, v.Cluster.ClusterID)
	case mismatch != "":
		return mismatch
	case p.ServerID == "" || p.Boot == 0 || p.Raft == "":
		return "it did not report its server ID, boot ID or Raft address"
	case v.WasRemoved(p.ServerID, p.Boot):
		return "this process was removed from the cluster: start it again to join with an empty index"
	}
	return ""
}

// unfit says why a peer cannot become a member, or "".
func (c *Control) unfit(p gossip.Peer) string {
	if why := c.incompatible(p); why != "" {
		return why
	}
	v := c.View()
	if m, ok := v.Member(p.Name); ok && m.ServerID != p.ServerID {
		return fmt.Sprintf("the name %s belongs to another node: to replace it, stop it and start this node with an empty data directory; otherwise choose another --name", p.Name)
	}
	if i := slices.IndexFunc(v.Members, func(m state.Member) bool { return m.ServerID == p.ServerID && m.Name != p.Name }); i >= 0 {
		return fmt.Sprintf("its data directory belongs to member %s", v.Members[i].Name)
	}
	return ""
}

func memberOf(p gossip.Peer) state.Member {
	return state.Member{
		Name: p.Name, ServerID: p.ServerID, Raft: p.Raft, Link: p.Link, HTTP: p.HTTP,
		Zone: p.Zone, Weight: p.Weight, Version: p.Version, Boot: p.Boot,
	}
}

type refusal struct{ text string }

func (r *refusal) Error() string { return r.text }

// take makes a node a server of the log and a member, or notes its new process or
// addresses. The server comes first: the node has to read in the log that it is a
// member.
func (c *Control) take(ctx context.Context, m state.Member, highestProtocol int) error {
	v := c.View()
	old, known := v.Member(m.Name)
	m.Phase, m.Stuck, m.Draining = old.Phase, old.Stuck, old.Draining
	if known && old == m {
		return nil
	}
	if last, tried := c.leader.introducing[m.ServerID]; tried && last.member == m && last.index == v.Index && time.Since(last.when) < backOff {
		return nil
	}
	if c.leader.introducing == nil {
		c.leader.introducing = map[string]introduction{}
	}
	c.leader.introducing[m.ServerID] = introduction{m, v.Index, time.Now()}
	if err := c.deps.Log.AddServer(raft.ServerID(m.ServerID), raft.ServerAddress(m.Raft)); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	// The log keeps these for a known member. If a removal commits first, they must not carry over.
	m.Stuck, m.Draining = "", false
	cmd := state.Command{Introduce: &m, Protocol: highestProtocol}
	if err := identify(v.Index, &cmd); err != nil {
		return err
	}
	r, err := c.deps.Log.Lead(ctx, cmd)
	if err != nil {
		return fmt.Errorf("introduce %s: %w", m.Name, err)
	}
	if r.Err() != nil {
		return &refusal{r.Text}
	}
	delete(c.leader.introducing, m.ServerID)
	if !known {
		c.leader.arrival = time.Now()
	}
	c.log.Info("member introduced", "member", m.Name, "boot", m.Boot, "new", !known)
	return nil
}
