package control

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/cluster/gossip"
	"github.com/kvcluster/kvcluster/cluster/internal/roster"
	"github.com/kvcluster/kvcluster/cluster/internal/watch"
	"github.com/kvcluster/kvcluster/cluster/plan"
	"github.com/kvcluster/kvcluster/cluster/raftlog"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/transport"
)

// Control runs one node's share of cluster management. Its exported methods are safe for concurrent
// use, and may be called before Run.
type Control struct {
	// cfg, deps and log are immutable after New. The fields from view to deficits synchronize themselves.
	cfg           Config
	deps          Deps
	log           *slog.Logger
	view          atomic.Pointer[state.View] // latest applied view
	wake          chan struct{}              // wakes Run; capacity 1
	gossipChanged <-chan struct{}            // wakes Run
	changed       watch.Watch                // notified when the view or mu.refusalReason changes
	removed       chan struct{}              // closed when this process has been removed
	removal       sync.Once                  // closes removed
	leaving       atomic.Bool                // this node's phase was Leaving in the last view that listed it
	shuttingDown  atomic.Bool                // the process is shutting down; set by Drain and HandOver
	resigned      atomic.Bool                // see roster.Roster.Resigned
	// deficits is nil unless this node is the leader, and has polled the members.
	deficits atomic.Pointer[map[string]plan.Deficit]
	// The fields from roster to lastAdmissionCheck belong to the goroutine of Run.
	roster     *roster.Roster
	leader     leaderState // reset whenever this node is not the leader
	leaderLoss leaderLoss  // reset whenever this node is the leader
	// lastTransfer is when this node last tried to transfer leadership. It outlasts a term as leader.
	lastTransfer       time.Time
	wasLastLeader      bool           // see deposed
	lastBypass         time.Time      // last leadership transfer by bypassPartition
	lastAdmissionCheck time.Time      // when this node was last a member with a leader, or last sent methodWhy
	statusRPCs         sync.WaitGroup // background status RPCs and bandwidth tests; Run waits for them before returning
	mu                 struct {
		sync.Mutex
		rights        map[string]roster.Rights // by member name; each step replaces the map, and none modifies it
		refused       map[identity]string      // on the leader: why each refused process is not admitted
		newerVoters   []state.Member           // see learnVoters
		refusalReason string                   // why the leader refuses this node; empty if it does not
		admissionErr  error                    // why the last admission check got no response; nil if it got one
	}
}

// New returns a Control and registers its RPC handlers. Its other duties start with Run.
func New(cfg Config, deps Deps) (*Control, error) {
	cfg.applyDefaults()
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	if deps.Log == nil || slices.Contains([]any{deps.Gossip, deps.Calls, deps.Node, deps.Pressure, deps.Sizes}, nil) {
		return nil, errors.New("control: log, gossip, calls, node, pressure and sizes are required")
	}
	rosterConfig := roster.Config{
		Self:       cfg.Self.Name,
		Period:     cfg.StuckAfter,
		Grace:      cfg.Grace,
		StartGrace: cfg.StartGrace,
	}
	c := &Control{
		cfg:                cfg,
		deps:               deps,
		log:                cfg.Logger.With("component", "control"),
		wake:               make(chan struct{}, 1),
		gossipChanged:      deps.Gossip.Watch(),
		removed:            make(chan struct{}),
		roster:             roster.New(rosterConfig, time.Now()),
		lastAdmissionCheck: time.Now(),
	}
	c.mu.admissionErr = errNoPeers
	deps.Log.Subscribe(c.onView)
	deps.Calls.Handle(methodReadIndex, c.serveReadIndex)
	deps.Calls.Handle(methodStatus, c.serveStatus)
	deps.Calls.Handle(methodWhy, c.serveWhy)
	deps.Calls.Handle(methodVotes, c.serveVotes)
	deps.Calls.Handle(methodVoters, c.serveVoters)
	deps.Calls.Handle(methodDeficits, c.serveDeficits)
	deps.Calls.Handle(methodPadding, servePadding)
	deps.Calls.Handle(methodWithdraw, c.serveWithdraw)
	return c, nil
}

// onView is called by the log with every new view.
func (c *Control) onView(v *state.View) {
	c.view.Store(v)
	if m, ok := v.Member(c.cfg.Self.Name); ok && m.ServerID == c.cfg.Self.ServerID {
		c.leaving.Store(m.Phase == state.Leaving)
	}
	if v.WasRemoved(c.cfg.Self.ServerID, c.cfg.Self.Boot) {
		c.noteRemoved()
	}
	c.changed.Notify()
	c.wakeRun()
}

// wakeRun wakes Run.
func (c *Control) wakeRun() {
	select {
	case c.wake <- struct{}{}:
	default:
	}
}

func (c *Control) noteRemoved() { c.removal.Do(func() { close(c.removed) }) }

// Removed returns a channel that is closed when this process has been removed from the cluster. The
// process must then stop serving.
func (c *Control) Removed() <-chan struct{} { return c.removed }

// View returns the state as this node has applied it.
func (c *Control) View() *state.View { return c.view.Load() }

// Subscribe implements local.Log.
func (c *Control) Subscribe(fn func(*state.View)) { c.deps.Log.Subscribe(fn) }

// debounceDelay is how long Run waits after an event, so that one step handles a burst of joins or
// commands.
const debounceDelay = 20 * time.Millisecond

// followerTicks is the number of ticks between the periodic steps of a follower. A follower only
// tracks liveness and its own membership, so it can poll less often than the leader.
const followerTicks = 4

// Run performs this node's duties until ctx is done. It returns ErrRemoved if the node is removed, or
// ErrLeft if the removal completes a leave. A removed node keeps running until it is no longer a Raft
// voter. Run returns ErrProtocol if the node does not support the cluster's protocol version.
func (c *Control) Run(ctx context.Context) error {
	defer c.statusRPCs.Wait()
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		leads := c.step(ctx)
		if err := c.checkOwnProtocol(); err != nil {
			return err
		}
		removed := c.removed
		select {
		case <-removed:
			if c.mayExit(ctx) {
				return c.removalError()
			}
			removed = nil // still a voter: poll until the leader has demoted this node
		default:
		}
		awaitsDemotion := removed == nil
		if leads || c.expectsElection() || awaitsDemotion {
			timer.Reset(transport.UntilTogether(time.Now(), c.cfg.Tick))
		} else {
			timer.Reset(transport.UntilNextRound(time.Now(), followerTicks*c.cfg.Tick))
		}
		select {
		case <-ctx.Done():
			return nil
		case <-removed:
			continue
		case <-c.gossipChanged:
		case <-c.wake:
		case <-c.deps.Log.LeaderCh():
		case <-timer.C:
			continue
		}
		delay := debounceDelay
		if c.roster.StaysBehind() && !c.deps.Log.Abstains() { // a leader that is being rescued needs its CPU for the streams
			delay = c.cfg.Tick
		}
		select {
		case <-ctx.Done():
		case <-time.After(delay):
		}
	}
}

// removalError returns Run's result for a node that has been removed.
func (c *Control) removalError() error {
	if c.leaving.Load() {
		return ErrLeft
	}
	return fmt.Errorf("node %s: %w; if restarted, it rejoins with an empty index", c.cfg.Self.Name, ErrRemoved)
}

// peers returns the other nodes by server ID, because names need not be unique. If gossip lists a
// server ID twice, a live entry takes precedence.
func (c *Control) peers() map[string]gossip.Peer {
	out := map[string]gossip.Peer{}
	for _, p := range c.deps.Gossip.Peers() {
		if p.ServerID != c.cfg.Self.ServerID && (p.Alive || !out[p.ServerID].Alive) {
			out[p.ServerID] = p
		}
	}
	return out
}

// deposed reports whether this node has lost its leadership, and knows no successor.
func (c *Control) deposed() bool {
	id, hasLeader := c.deps.Log.Leader()
	if hasLeader {
		c.wasLastLeader = string(id) == c.cfg.Self.ServerID
	}
	return c.wasLastLeader && !hasLeader
}

// expectsElection reports whether the latest leader has been deposed or is dead.
func (c *Control) expectsElection() bool { return c.deposed() || !c.leaderLoss.since.IsZero() }

// shouldNotLead reports whether this node should leave the leadership to others.
func (c *Control) shouldNotLead() bool {
	unfit := c.roster.ShouldNotLead(roster.Report{Cause: c.deps.Pressure.Behind()})
	c.resigned.Store(c.roster.Resigned())
	// A deposed leader often has the longest log. If it is slow, it would win each election, and lose its quorum again.
	// It need not know that it is slow: a node without streams measures no pressure.
	if c.deposed() {
		q := c.Quorum()
		unfit = unfit || q.Alive > q.Needed
	}
	return unfit
}

// step updates the roster and runs the leader's or the follower's duties once.
func (c *Control) step(ctx context.Context) (leads bool) {
	peers := c.peers()
	_, _, health := c.followRoster(peers)
	c.deps.Log.SetReluctant(c.shouldNotLead())
	err := errors.Join(c.deps.Log.PaceElections(), c.resign(ctx, peers))
	if err != nil && !errors.Is(err, raftlog.ErrNoLeader) && ctx.Err() == nil {
		c.log.Warn("cannot stay out of leadership", "error", err)
	}
	leads = c.deps.Log.Leads(ctx)
	c.roster.SetLeading(leads)
	if !leads {
		c.leader = leaderState{}
		c.deficits.Store(nil)
		c.setRefused(nil)
		c.replaceDeadLeader(ctx, peers)
		c.follow(ctx, peers)
		return false
	}
	c.leaderLoss = leaderLoss{}
	err = c.lead(ctx, peers, health)
	if err != nil && ctx.Err() == nil && !lostLeadership(err) {
		c.log.Warn("duty of the leader", "error", err)
	}
	return true
}
