package node

import (
	"context"
	"log/slog"
	"math"
	"slices"
	"time"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/kvcluster/kvcluster/cluster/gossip"
	"github.com/kvcluster/kvcluster/cluster/member"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/cmd/internal/node/keyring"
	"github.com/kvcluster/kvcluster/router"
	"github.com/kvcluster/kvcluster/router/api"
)

// methodCallers returns a node's Closure.PendingCallers. Release 1.1 refuses it.
const methodCallers = "node.callers"

// closing takes a member from the access that its cluster had to the closed one:
//
//	node ports   accept plaintext while members may lack the key (gossip.KeyStage)
//	HTTP API     admits remote callers without a token
//
// Both end once the cluster runs protocol 15 and every member has proved the key. Only one goroutine at a time
// calls its methods, except for describe.
type closing struct {
	dir     string
	keys    *keyring.Keyring // nil = none
	closure *router.Closure  // nil with --insecure
	log     *slog.Logger
	isNew   bool
	saved   accessRecord
	closed  bool // the API stays closed, even if the node ports get a key later
}

// newClosing sets the access of the starting node. A new one is closed until it has seen its cluster's protocol.
func newClosing(cfg Config, hasData bool, log *slog.Logger) (c *closing, err error) {
	c = &closing{dir: cfg.Cluster.Data, keys: cfg.Cluster.Keys, closure: cfg.Router.Access.Closure, log: log, isNew: !hasData}
	if hasData {
		c.saved, err = readAccessRecord(c.dir)
	}
	if c.closure != nil {
		c.closed = c.saved.Closed || c.saved.requiresKey() // the latter after a run with --insecure
		c.closure.SetOpen(hasData && !c.closed)
	}
	return c, err
}

// firstStage returns the stage at which gossip starts.
func (c *closing) firstStage() gossip.KeyStage {
	if c.keys == nil || c.saved.requiresKey() {
		return gossip.KeyRequired
	}
	return gossip.KeyUndecided
}

// decide asks the other nodes whether the cluster has members without the key, if that is unknown. They outweigh
// the record, because release 1.1 may have run since it was written.
func (c *closing) decide(ctx context.Context, g *gossip.Gossip) {
	stage := g.KeyStage()
	if stage == gossip.KeyUndecided {
		stage = g.InquireKeyStage(ctx)
	}
	switch {
	case stage != gossip.KeyUndecided:
	case c.isNew:
		stage = gossip.KeyRequired
	case c.saved.Keyless:
		stage = gossip.KeyOptional
	}
	c.setStage(g, stage)
}

func (c *closing) setStage(g *gossip.Gossip, stage gossip.KeyStage) {
	if c.keys != nil {
		c.keys.AcceptPlaintext(stage == gossip.KeyOptional)
		g.SetKeyStage(stage)
	}
}

// keepDeciding repeats decide until it has a result, because the other members may be down. A node cannot serve
// without them.
func (c *closing) keepDeciding(ctx context.Context, g *gossip.Gossip) {
	for g.KeyStage() == gossip.KeyUndecided {
		select {
		case <-ctx.Done():
			return
		case <-time.After(surveyInterval):
			c.decide(ctx, g)
		}
	}
}

// advance applies what the log and gossip show now. It reports whether nothing is left to do.
func (c *closing) advance(view *state.View, g *gossip.Gossip) (done bool) {
	done = view.Supports(state.Protocol15) && len(membersWithoutKey(view, g)) == 0
	if done && g.KeyStage() == gossip.KeyOptional {
		c.log.Info("every member has proved the key; nodes without it are now refused")
	}
	if done {
		c.setStage(g, gossip.KeyRequired)
	}
	if c.closure != nil {
		if done && !c.closure.IsClosed() {
			c.log.Info("the cluster has closed; callers beyond loopback now need tokens")
		}
		c.closed = c.closed || done
		c.closure.SetOpen(!c.closed)
	}
	record := accessRecord{Format: accessFormat, Keyless: c.keys == nil || g.KeyStage() == gossip.KeyOptional, Closed: c.closed}
	if !record.Keyless && !done && !record.Closed {
		record = accessRecord{} // a rollback remains possible, and may be followed by a start without the key
	}
	if record == c.saved {
		return done
	}
	if err := record.save(c.dir); err != nil {
		c.log.Warn("cannot record the cluster's access; the next start learns it from the other members", "error", err)
	}
	c.saved = record
	return done
}

// follow decides and advances until the cluster has closed or ctx ends.
func (c *closing) follow(ctx context.Context, m *member.Member, g *gossip.Gossip) {
	committed := make(chan struct{}, 1)
	m.Control().Subscribe(func(*state.View) {
		select {
		case committed <- struct{}{}:
		default:
		}
	})
	for changed := g.Watch(); !c.advance(m.Control().View(), g); {
		var retry <-chan time.Time
		if g.KeyStage() == gossip.KeyUndecided {
			retry = time.After(surveyInterval)
		}
		select {
		case <-ctx.Done():
			return
		case <-committed:
		case <-changed:
		case <-retry:
			c.decide(ctx, g)
		}
	}
}

// membersWithoutKey is empty unless the key is optional. A dead member counts as its last process did.
func membersWithoutKey(view *state.View, g *gossip.Gossip) (names []string) {
	if g.KeyStage() != gossip.KeyOptional {
		return nil
	}
	peers := g.Peers()
	for _, m := range view.Members {
		proved := func(p gossip.Peer) bool { return p.ServerID == m.ServerID && !p.LacksKey }
		if !slices.ContainsFunc(peers, proved) {
			names = append(names, m.Name)
		}
	}
	return names
}

// describe makes /status report the open cluster, with the pending callers of all nodes.
func (c *closing) describe(m *member.Member, g *gossip.Gossip, self string) {
	m.Handle(methodCallers, func(context.Context, string, []byte) ([]byte, error) {
		if c.closure == nil {
			return msgpack.Marshal(nil)
		}
		return msgpack.Marshal(c.closure.PendingCallers())
	})
	if c.closure == nil {
		return
	}
	c.closure.Describe = func(ctx context.Context) *api.OpenAccess {
		ctx, cancel := context.WithTimeout(ctx, surveyInterval)
		defer cancel()
		open := &api.OpenAccess{MembersWithoutKey: membersWithoutKey(m.Control().View(), g), Callers: c.closure.PendingCallers()}
		for _, callers := range callAll[[]api.Caller](ctx, m, somePeers(m, self, math.MaxInt), methodCallers, nil) {
			open.Callers = append(open.Callers, callers...)
		}
		open.KeyOptional = g.KeyStage() == gossip.KeyOptional
		if c.keys == nil && len(open.Callers) == 0 { // a cluster on one machine, with local callers
			return nil
		}
		return open
	}
}
