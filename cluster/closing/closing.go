// Package closing takes a member from the access that its cluster had to the closed one:
//
//	node ports   accept plaintext while members may lack the key (gossip.KeyStage)
//	HTTP API     admits remote callers without a token
//
// Both end once the cluster runs protocol 15 and every member has proved the key. A member calls Decide before it
// joins, KeepDeciding until it serves, PrepareToServe before its first request, and then Follow.
package closing

import (
	"context"
	"log/slog"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster/gossip"
	"github.com/kvcluster/kvcluster/cluster/state"
)

// retryEvery is the delay before the other nodes are asked again, or a record is saved again.
const retryEvery = time.Second

// RecordFormat is the Format of a Record that this release writes.
const RecordFormat = 1

// Record tells a member how far its cluster had closed, before it has read the Raft log or met a peer.
// The zero value says nothing.
type Record struct {
	Format  int  `json:"format"`
	Keyless bool `json:"keyless"`           // members may lack the key
	Closed  bool `json:"closed"`            // remote callers need tokens
	Joining bool `json:"joining,omitempty"` // the member has not yet seen its cluster's access
}

func (r Record) requiresKey() bool { return r.Format != 0 && !r.Keyless && !r.Joining }

// Gossip is the part of gossip.Gossip that knows who has the key.
type Gossip interface {
	KeyStage() gossip.KeyStage
	SetKeyStage(gossip.KeyStage)
	InquireKeyStage(context.Context) gossip.KeyStage
	Peers() []gossip.Peer
	Watch() <-chan struct{}
}

// Log is the part of control.Control that shows the committed state.
type Log interface {
	View() *state.View
	Subscribe(func(*state.View))
}

// API decides whether remote callers need tokens.
type API interface {
	SetOpen(bool)
	IsClosed() bool
}

// Config describes a starting member.
type Config struct {
	HasData bool
	Saved   Record // by its previous process
	Save    func(Record) error
	// AcceptPlaintext opens or closes the ports of Raft and the links to nodes without the key. nil = it has no key.
	AcceptPlaintext func(bool)
	API             API // nil with --insecure
	Logger          *slog.Logger
}

// Closing is one process's part. Only one goroutine at a time may call its methods.
type Closing struct {
	cfg       Config
	saved     Record
	saveFails bool
	closed    bool // the API stays closed, even if the node ports get a key later
}

// New sets the access of a starting member. A new one is closed until it has seen its cluster's state. It records that
// before it receives data, because data without a record come from an open cluster.
func New(cfg Config) *Closing {
	c := &Closing{cfg: cfg, saved: cfg.Saved}
	if !cfg.HasData {
		c.save(Record{Format: RecordFormat, Joining: true})
	}
	if cfg.API != nil {
		c.closed = c.saved.Closed || c.saved.requiresKey() // the latter after a run with --insecure
		cfg.API.SetOpen(!c.saved.Joining && !c.closed)
	}
	return c
}

func (c *Closing) hasKey() bool { return c.cfg.AcceptPlaintext != nil }

// FirstStage returns the stage at which gossip starts.
func (c *Closing) FirstStage() gossip.KeyStage {
	if !c.hasKey() || c.saved.requiresKey() {
		return gossip.KeyRequired
	}
	return gossip.KeyUndecided
}

// Decide asks the other nodes whether the cluster has members without the key, if that is unknown. They outweigh
// the record, because release 1.1 may have run since it was written. Their silence decides nothing.
func (c *Closing) Decide(ctx context.Context, g Gossip) {
	stage := g.KeyStage()
	if stage == gossip.KeyUndecided {
		stage = g.InquireKeyStage(ctx)
	}
	if stage == gossip.KeyUndecided && c.saved.Keyless {
		stage = gossip.KeyOptional
	}
	c.setStage(g, stage)
}

// Bootstrapped decides for a member that has created its cluster, which therefore never lacked the key.
func (c *Closing) Bootstrapped(g Gossip) { c.setStage(g, gossip.KeyRequired) }

func (c *Closing) setStage(g Gossip, stage gossip.KeyStage) {
	if c.hasKey() {
		c.cfg.AcceptPlaintext(stage == gossip.KeyOptional)
		g.SetKeyStage(stage)
	}
}

// KeepDeciding repeats Decide until it has a result, because the other members may be down. A node cannot serve
// without them.
func (c *Closing) KeepDeciding(ctx context.Context, g Gossip) {
	for g.KeyStage() == gossip.KeyUndecided {
		select {
		case <-ctx.Done():
			return
		case <-time.After(retryEvery):
			c.Decide(ctx, g)
		}
	}
}

// PrepareToServe sets the access for the first request. It asks the other nodes again if the cluster may have closed,
// because Decide may have had only an outdated record.
func (c *Closing) PrepareToServe(ctx context.Context, view *state.View, g Gossip) {
	if mayHaveMissedClosure(view, g) {
		c.askWhetherClosed(ctx, g)
	}
	c.advance(view, g)
}

func mayHaveMissedClosure(view *state.View, g Gossip) bool {
	return g.KeyStage() == gossip.KeyOptional && view.Supports(state.Protocol15) && len(MembersWithoutKey(view, g)) > 0
}

// askWhetherClosed requires the key if another member does.
func (c *Closing) askWhetherClosed(ctx context.Context, g Gossip) {
	if g.InquireKeyStage(ctx) == gossip.KeyRequired {
		c.setStage(g, gossip.KeyRequired)
	}
}

// advance applies what the log and gossip show now. It reports whether nothing is left to do.
func (c *Closing) advance(view *state.View, g Gossip) (done bool) {
	done = view.Supports(state.Protocol15) && len(MembersWithoutKey(view, g)) == 0
	switch stage := g.KeyStage(); {
	case !done && stage == gossip.KeyUndecided:
		if c.cfg.API != nil {
			mayHaveClosed := c.closed || view.Supports(state.Protocol15)
			c.cfg.API.SetOpen(!mayHaveClosed)
		}
		return false
	case done && stage == gossip.KeyOptional:
		c.cfg.Logger.Info("every member has proved the key; nodes without it are now refused")
	}
	if done {
		c.setStage(g, gossip.KeyRequired)
	}
	if api := c.cfg.API; api != nil {
		if done && !api.IsClosed() {
			c.cfg.Logger.Info("the cluster has closed; callers beyond loopback now need tokens")
		}
		c.closed = c.closed || done
		api.SetOpen(!c.closed)
	}
	record := Record{Format: RecordFormat, Keyless: !c.hasKey() || g.KeyStage() == gossip.KeyOptional, Closed: c.closed}
	if !record.Keyless && !done && !record.Closed {
		record = Record{} // a rollback remains possible, and may be followed by a start without the key
	}
	c.save(record)
	return done && !c.saveFails
}

func (c *Closing) save(record Record) {
	if record == c.saved && !c.saveFails {
		return
	}
	err := c.cfg.Save(record)
	if err != nil && !c.saveFails {
		c.cfg.Logger.Warn("cannot record the cluster's access; trying again", "error", err)
	}
	c.saved = record
	c.saveFails = err != nil
}

// Follow decides and advances until the cluster has closed or ctx ends.
func (c *Closing) Follow(ctx context.Context, log Log, g Gossip) {
	committed := make(chan struct{}, 1)
	log.Subscribe(func(*state.View) {
		select {
		case committed <- struct{}{}:
		default:
		}
	})
	changed := g.Watch()
	retry := time.NewTicker(retryEvery)
	defer retry.Stop()
	for !c.advance(log.View(), g) {
		select {
		case <-ctx.Done():
			return
		case <-committed:
		case <-changed:
		case <-retry.C:
			c.Decide(ctx, g)
			c.askAboutDeadMembers(ctx, log.View(), g)
		}
	}
}

// askAboutDeadMembers requires the key if another member does, and only the proofs of dead members are missing.
// They may have proved it before this process started.
func (c *Closing) askAboutDeadMembers(ctx context.Context, view *state.View, g Gossip) {
	if !mayHaveMissedClosure(view, g) {
		return
	}
	unproved := MembersWithoutKey(view, g)
	mayStillProve := func(p gossip.Peer) bool { return p.Alive && slices.Contains(unproved, p.Name) }
	if !slices.ContainsFunc(g.Peers(), mayStillProve) {
		c.askWhetherClosed(ctx, g)
	}
}

// MembersWithoutKey returns the members that have not proved the key. It is empty once the key is required. A dead member
// counts as its last process did.
func MembersWithoutKey(view *state.View, g Gossip) (names []string) {
	if g.KeyStage() == gossip.KeyRequired {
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
