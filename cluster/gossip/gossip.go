package gossip

import (
	"context"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"
)

// Gossip is this node's participant in the gossip protocol. It is safe for concurrent use. Fields outside mu
// are immutable after New or synchronize themselves.
type Gossip struct {
	cfg   Config
	log   *throttle           // rate-limited logger
	table *table              // all known processes
	keys  *memberlist.Keyring // empty without Config.Key
	wake  chan struct{}       // signals publishMeta that Meta has changed; capacity 1
	lines sync.WaitGroup      // lifeline goroutines

	mu struct {
		sync.Mutex
		list    *memberlist.Memberlist // nil before Start
		wire    *mux                   // memberlist's transport; nil before Start
		closed  bool                   // Close was called
		left    bool                   // Leave was called
		meta    Meta                   // this node's current metadata
		cluster string                 // this node's cluster ID: from Meta, or else from the first node that it joined
		address string                 // the advertised host:port; empty before Start
		rivals  []Peer                 // confirmed name or ID conflicts; see Conflicts
	}
	stats stats // atomic counters

	incompatible atomic.Pointer[incompatibility] // the latest incompatible greeting; nil = none
}

// New returns a Gossip that does nothing until Start. It returns an error if cfg is invalid.
func New(cfg Config) (*Gossip, error) {
	cfg.applyDefaults()
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	log := newThrottle(cfg.Logger.With("component", "gossip", "node", cfg.Meta.Name))
	keys, err := memberlist.NewKeyring(nil, cfg.Key)
	if err != nil {
		return nil, err
	}
	g := &Gossip{cfg: cfg, log: log, keys: keys, wake: make(chan struct{}, 1)}
	g.table = newTable(g.nodeName())
	g.mu.meta, g.mu.cluster = cfg.Meta, cfg.Meta.ClusterID
	// A greeting may arrive as soon as the port is open, so the table needs the metadata before Start.
	g.table.setMeta(g.mu.meta, g.mu.cluster)
	return g, nil
}

// nodeName returns memberlist's name for this process.
func (g *Gossip) nodeName() string { return nodeName(g.cfg.Meta) }

func nodeName(m Meta) string { return m.ServerID + "@" + strconv.FormatUint(m.Boot, 16) }

// Start opens the gossip port and serves peers. The node knows no peers until it joins or is joined. Start
// returns ErrBind or ErrUnresolved for an unusable address, and ErrStopped if it was already started or closed.
// After it succeeds, the caller must call Run or Close.
func (g *Gossip) Start() error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.mu.closed || g.mu.list != nil {
		return fmt.Errorf("start gossip: %w", errors.Join(ErrStopped, errors.New("it was started before")))
	}
	transport, ip, port, err := g.cfg.listen(log.New(g.log, "", 0))
	if err != nil {
		return err
	}
	m := newMux(transport, g.cfg.DialTimeout, g.serveGreeting)
	mc := g.cfg.memberlist()
	mc.Name, mc.Transport, mc.Keyring = g.nodeName(), m, g.keys
	mc.AdvertiseAddr, mc.AdvertisePort = ip, port
	mc.Logger = log.New(g.log, "", 0)
	d := &delegate{g}
	mc.Delegate, mc.Events, mc.Alive = d, d, d
	// Create runs callbacks while g.mu is held, which is safe because they never take it.
	list, err := memberlist.Create(mc)
	if err != nil {
		_ = m.Shutdown()
		return fault(ErrBind, "The gossip address cannot be used: %v. Check the bind and the advertise address.", err)
	}
	g.mu.list, g.mu.wire, g.mu.address = list, m, list.LocalNode().Address()
	return nil
}

// Run signals changes, publishes metadata, keeps lifelines, and retries seeds and dead nodes until ctx ends.
// It then stops memberlist, whose last probe may continue for up to Health()+1 probe intervals.
func (g *Gossip) Run(ctx context.Context) error {
	if _, err := g.running(); err != nil {
		return err
	}
	var wg sync.WaitGroup
	for _, loop := range []func(context.Context){g.notifyChanges, g.publishMeta, g.rejoin, g.lifelines} {
		wg.Go(func() { loop(ctx) })
	}
	wg.Wait()
	return errors.Join(ctx.Err(), g.Close())
}

// Close stops memberlist without notifying the other nodes; see Leave. It is idempotent.
func (g *Gossip) Close() error {
	g.mu.Lock()
	list, closed := g.mu.list, g.mu.closed
	g.mu.closed = true
	g.mu.Unlock()
	if list == nil || closed {
		return nil
	}
	if err := list.Shutdown(); err != nil {
		return fmt.Errorf("stop gossip: %w", err)
	}
	return nil
}

func (g *Gossip) running() (*memberlist.Memberlist, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.mu.list == nil || g.mu.closed {
		return nil, ErrStopped
	}
	return g.mu.list, nil
}

// Address returns the advertised host:port. It is empty before Start.
func (g *Gossip) Address() string {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.mu.address
}

// Meta returns the metadata that this node advertises.
func (g *Gossip) Meta() Meta {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.mu.meta
}

// SetMeta changes the advertised metadata, except for Name, ServerID, Boot and Started. It returns ErrTooLong
// if the result is too large. It does not wait for the change to propagate.
func (g *Gossip) SetMeta(m Meta) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	old := g.mu.meta
	m.Name, m.ServerID, m.Boot, m.Started = old.Name, old.ServerID, old.Boot, old.Started
	if _, err := m.Pack(); err != nil {
		return err
	}
	if m == old {
		return nil
	}
	g.mu.meta = m
	if m.ClusterID != "" {
		g.mu.cluster = m.ClusterID
	}
	g.table.setMeta(m, g.mu.cluster)
	select {
	case g.wake <- struct{}{}:
	default:
	}
	return nil
}

// publishMeta passes each change of Meta to memberlist, until ctx ends.
func (g *Gossip) publishMeta(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-g.wake:
		}
		g.mu.Lock()
		list, quiet := g.mu.list, g.mu.closed || g.mu.left
		g.mu.Unlock()
		if quiet {
			continue // memberlist may have forgotten this node already
		}
		// The timeout only bounds this wait. The change is queued in any case.
		if err := list.UpdateNode(g.cfg.DialTimeout); err != nil {
			g.log.emit(slog.LevelDebug, "update", "gossip is slow to propagate this node's metadata", "err", err)
		}
	}
}

// Leave announces that this node is stopping, so that the others need not detect it. It waits until the
// announcement has been broadcast, for at most timeout (at least 1 ms). Run continues until its context ends,
// but joins no more nodes.
func (g *Gossip) Leave(timeout time.Duration) error {
	g.mu.Lock()
	list, done := g.mu.list, g.mu.closed || g.mu.left
	g.mu.left = true
	g.mu.Unlock()
	if list == nil || done {
		return nil
	}
	if err := list.Leave(max(timeout, time.Millisecond)); err != nil {
		return fmt.Errorf("leave gossip: %w", err)
	}
	return nil
}

// Health returns memberlist's awareness score; 0 is healthy. The score rises when this node's own probes fail
// or it has to refute a suspicion, and each point lengthens its probes by one interval. A score that stays above
// 0 indicates too little CPU or a bad network.
func (g *Gossip) Health() int {
	list, err := g.running()
	if err != nil {
		return 0
	}
	return list.GetHealthScore()
}

// Detection returns the result of the function Detection for the current cluster size and probe interval.
func (g *Gossip) Detection() (usual, p99 time.Duration) {
	return Detection(g.table.countRecent(deadRetentionIntervals*g.cfg.Probe), g.cfg.Probe)
}
