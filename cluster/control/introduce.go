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
	"github.com/kvcluster/kvcluster/cluster/state"
)

// introduction records an unsuccessful attempt to admit a peer, for backoff.
type introduction struct {
	member state.Member
	index  uint64 // index of the view at the attempt
	when   time.Time
}

// introduce admits live peers that are not members, and updates members whose process or addresses
// have changed. A peer that is refused does not block the others.
func (c *Control) introduce(ctx context.Context, peers map[string]gossip.Peer) error {
	if err := c.admit(ctx, c.cfg.Self, c.cfg.MaxProtocol); err != nil {
		return err
	}
	refused := map[identity]string{}
	defer c.setRefused(refused)
	var errs []error
	for _, id := range slices.Sorted(maps.Keys(peers)) {
		p := peers[id]
		if !p.Alive || p.Link == "" {
			continue // dead, or still starting: a node announces its link address when it is ready for admission
		}
		if c.awaitsReplacement(p, peers) {
			continue
		}
		if why := c.refusalFor(p); why != "" {
			refused[identity{p.ServerID, p.Boot}] = why
			continue
		}
		err := c.admit(ctx, memberOf(p), p.HighestProtocol())
		var rejection *refusal
		switch {
		case errors.As(err, &rejection):
			refused[identity{p.ServerID, p.Boot}] = rejection.text
		case lostLeadership(err):
			return err
		case err != nil:
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// setRefused replaces the leader's reasons for refusing processes. A node that no longer leads has none.
func (c *Control) setRefused(refused map[identity]string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.refused = refused
}

// incompatible returns the reason why a peer cannot become a member under any name, or "".
func (c *Control) incompatible(p gossip.Peer) string {
	v := c.View()
	mismatch := c.protocolMismatch(p.Protocol, p.HighestProtocol())
	switch {
	case p.ClusterID != "" && p.ClusterID != v.Cluster.ClusterID:
		return fmt.Sprintf("its data directory belongs to cluster %s, this is cluster %s: "+
			"start it on another directory, or move that directory away", p.ClusterID, v.Cluster.ClusterID)
	case mismatch != "":
		return mismatch
	case p.ServerID == "" || p.Boot == 0 || p.Raft == "":
		return "it did not report its server ID, boot ID or Raft address"
	case v.WasRemoved(p.ServerID, p.Boot):
		return "this process was removed from the cluster: start it again to join with an empty index"
	}
	return ""
}

// refusalFor returns the reason why a peer cannot become a member, or "".
func (c *Control) refusalFor(p gossip.Peer) string {
	if why := c.incompatible(p); why != "" {
		return why
	}
	v := c.View()
	if m, ok := v.Member(p.Name); ok && m.ServerID != p.ServerID {
		return fmt.Sprintf("the name %s belongs to another node: "+
			"to replace it, stop it and start this node with an empty data directory; otherwise choose another --name", p.Name)
	}
	if i := slices.IndexFunc(v.Members, func(m state.Member) bool { return m.ServerID == p.ServerID && m.Name != p.Name }); i >= 0 {
		return fmt.Sprintf("its data directory belongs to member %s", v.Members[i].Name)
	}
	return ""
}

func memberOf(p gossip.Peer) state.Member {
	return state.Member{
		Name:     p.Name,
		ServerID: p.ServerID,
		Raft:     p.Raft,
		Link:     p.Link,
		HTTP:     p.HTTP,
		Zone:     p.Zone,
		Machine:  p.Machine,
		Weight:   p.Weight,
		Version:  p.Version,
		Boot:     p.Boot,
	}
}

// refusal is the state machine's rejection of an Introduce command.
type refusal struct{ text string }

func (r *refusal) Error() string { return r.text }

// admit adds a node as a Raft server and a member, or records its new process or addresses. It adds
// the server first, because the node learns of its membership from the log.
func (c *Control) admit(ctx context.Context, m state.Member, highestProtocol int) error {
	v := c.View()
	old, known := v.Member(m.Name)
	m = m.Announced()
	if known && old.Announced() == m {
		return nil
	}
	last, tried := c.leader.introducing[m.ServerID]
	sameAttempt := tried && last.member == m && last.index == v.Index
	if sameAttempt && time.Since(last.when) < refusalBackoff {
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
	cmd := state.Command{Introduce: &m, Protocol: highestProtocol}
	if err := setPlannedID(v.Index, &cmd); err != nil {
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
		c.leader.lastAdmission = time.Now()
	}
	c.log.Info("member introduced", "member", m.Name, "boot", m.Boot, "new", !known)
	return nil
}
