package raftlog

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvcluster/kvcluster/cluster/internal/watch"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer/metric"
)

// Log is one server of the replicated log. It is safe for concurrent use.
type Log struct {
	// These fields are immutable after Open.
	cfg       Config
	log       *slog.Logger
	fsm       *fsm             // the state machine
	entries   raft.LogStore    // the log store as Raft sees it, including entries that tail keeps in memory
	stable    raft.StableStore // current term and vote
	candidacy *candidacy       // decides whether this server stands for election
	disk      *diskWatch
	raft      *raft.Raft
	trans     raft.Transport // the caller's transport, without the gatedTransport wrapper
	fwd       Forwarder      // nil = commands are not forwarded
	proofs    proofs         // batches ReadIndex calls; has its own mutex
	acks      *acks          // the evidence for proofs; has its own mutex
	beats     *beats
	gate      *replicationGate
	futures   pendingFutures // unresolved Raft futures; has its own mutex

	// These fields synchronize themselves.
	announcing atomic.Bool  // a barrier is scheduled; see AnnounceCommit
	held       atomic.Bool  // proposals are refused; see Hold
	appending  atomic.Int32 // number of appends in flight, counted before they check held
	applied    watch.Watch  // notified for every new view
	leader     watch.Watch  // notified when the known leader changes
	// leaderFound is when this server last learned of a new leader, or nil.
	leaderFound atomic.Pointer[time.Time]
	// barrierTerm holds the latest term in which this server, as leader, has applied a barrier. Receiving the
	// value locks it. It is a channel of capacity one instead of a mutex because the holder may wait for a
	// quorum, and other callers must be able to give up.
	barrierTerm chan uint64
}

// Open starts Raft on the stores. It may restore state from disk before it returns. The caller must call
// Close.
func Open(cfg Config, stores Stores, transport Transport, fwd Forwarder) (*Log, error) {
	cfg.applyDefaults()
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	disk := &diskWatch{LogStore: stores.Log, stable: stores.Stable, after: stalledHeartbeats * cfg.Heartbeat}
	candidacy := &candidacy{LogStore: disk, hold: failureHold * cfg.Heartbeat}
	entries := &tail{LogStore: candidacy}
	l := &Log{cfg: cfg, log: cfg.Logger.With("component", "raft"), trans: transport, fwd: fwd, barrierTerm: make(chan uint64, 1), entries: entries, stable: disk, disk: disk, candidacy: candidacy, acks: new(acks)}
	l.barrierTerm <- 0
	l.fsm = newFSM(l.log)
	l.fsm.subscribe(func(*state.View) { l.applied.Notify() })
	rc := raft.DefaultConfig()
	rc.LocalID = raft.ServerID(cfg.ServerID)
	rc.HeartbeatTimeout, rc.ElectionTimeout = cfg.Heartbeat, cfg.Heartbeat
	rc.LeaderLeaseTimeout = cfg.Heartbeat / 2
	rc.CommitTimeout = cfg.Heartbeat / 4 // detects lost connections; AnnounceCommit propagates commits sooner
	rc.SnapshotThreshold, rc.TrailingLogs = cfg.SnapshotEvery, cfg.KeepLogs
	rc.NoLegacyTelemetry = true // peer IDs belong in labels, not in metric names
	rc.ShutdownOnRemove = false // the whole process exits when it learns of its removal
	rc.Logger = HCLog(l.log)
	gate := newReplicationGate()
	gate.stalled, gate.beats.every, l.beats = disk.stalled, cfg.Heartbeat/5, &gate.beats
	gated := gatedTransport{Transport: transport, replicationGate: gate, abstains: candidacy.abstains, acks: l.acks}
	r, err := raft.NewRaft(rc, l.fsm, entries, disk, stores.Snapshots, gated)
	if err != nil {
		return nil, fmt.Errorf("open raft log: %w", err)
	}
	l.raft = r
	l.gate = gate
	gate.raft.Store(r)
	l.Subscribe(func(*state.View) { l.forgetRemovedServers(gate) })
	r.RegisterObserver(raft.NewObserver(nil, false, func(o *raft.Observation) bool {
		if change, ok := o.Data.(raft.LeaderObservation); ok {
			if change.LeaderID != "" {
				l.leaderFound.Store(new(time.Now()))
			}
			l.leader.Notify()
		}
		return false // the filter does the work, so the observer needs no channel
	}))
	return l, nil
}

// closeTimeout bounds Raft's shutdown. It allows for three RPCs that time out.
const closeTimeout = 30 * time.Second

// Close stops Raft and waits for everything that may still use the stores, which usually takes at most one
// RPC. It does not close the stores.
func (l *Log) Close() error {
	ctx, cancel := context.WithTimeout(context.Background(), closeTimeout)
	defer cancel()
	l.futures.close(2 * l.cfg.Heartbeat)
	if _, err := await(ctx, new(pendingFutures), l.raft.Shutdown); err != nil {
		return fmt.Errorf("stop raft: %w", err)
	}
	return nil
}

// Bootstrap bootstraps a new cluster with this server as its only voter, and applies the commands in first.
// It returns ErrBootstrapped if the data directory has been used, unless it only holds an interrupted bootstrap
// that never committed its first command.
func (l *Log) Bootstrap(ctx context.Context, addr raft.ServerAddress, first ...state.Command) error {
	// Raft bootstraps in two writes, the term and then the configuration, and refuses to repeat it
	// after the first. No leader has term 1, so this server has not heard from one.
	if l.raft.LastIndex() == 0 && l.raft.CurrentTerm() == 1 {
		if err := l.stable.SetUint64([]byte("CurrentTerm"), 0); err != nil {
			return fmt.Errorf("bootstrap the cluster: reset an interrupted bootstrap: %w", err)
		}
	}
	_, err := await(ctx, &l.futures, func() raft.Future {
		return l.raft.BootstrapCluster(raft.Configuration{Servers: []raft.Server{{
			ID: raft.ServerID(l.cfg.ServerID), Address: addr, Suffrage: raft.Voter,
		}}})
	})
	if errors.Is(err, raft.ErrCantBootstrap) {
		err = l.checkInterruptedBootstrap(ctx)
	}
	if err != nil {
		return fmt.Errorf("bootstrap the cluster: %w", err)
	}
	for _, c := range first {
		if err := l.proposeWithRetry(ctx, c); err != nil {
			return fmt.Errorf("bootstrap the cluster: %w", err)
		}
	}
	return nil
}

// Used reports whether this server's stores hold any entry or term.
func (l *Log) Used() bool { return l.raft.LastIndex() > 0 || l.raft.CurrentTerm() > 0 }

// checkInterruptedBootstrap returns nil if the process died between the two steps of Bootstrap: this server is the
// only one and the leader, and the state has no cluster ID. It waits for the election. In any other
// state it returns ErrBootstrapped.
func (l *Log) checkInterruptedBootstrap(ctx context.Context) error {
	for {
		changed := l.applied.Next()
		servers, err := l.Servers()
		if err != nil {
			return err
		}
		if len(servers) != 1 || servers[0].ID != raft.ServerID(l.cfg.ServerID) || l.View().Cluster.ClusterID != "" {
			return ErrBootstrapped
		}
		if l.Leads(ctx) {
			if l.View().Cluster.ClusterID != "" {
				return ErrBootstrapped
			}
			return nil
		}
		if err := l.pause(ctx, changed); err != nil {
			return err
		}
	}
}

// proposeWithRetry retries a command until its outcome is known, as is needed during the first election.
func (l *Log) proposeWithRetry(ctx context.Context, c state.Command) error {
	for {
		changed := l.applied.Next()
		r, err := l.Propose(ctx, c)
		switch {
		case err == nil:
			return r.Err()
		case !errors.Is(err, ErrNoLeader) && !errors.Is(err, ErrUnknownOutcome):
			return err
		}
		if err := l.pause(ctx, changed); err != nil {
			return err
		}
	}
}

// View returns the state as this server has applied it.
func (l *Log) View() *state.View { return l.fsm.view() }

// Introduced returns the members in Introduce commands that this server has stored but not applied, newest
// first. These entries may be uncommitted. Use the result only to show operators which members a server
// without a leader is waiting for.
func (l *Log) Introduced() (out []state.Member) {
	for i := l.raft.LastIndex(); i > l.raft.AppliedIndex(); i-- {
		var e raft.Log
		if err := l.entries.GetLog(i, &e); err != nil {
			break // older entries have been compacted into a snapshot
		}
		if e.Type != raft.LogCommand {
			continue
		}
		if c, err := state.DecodeCommand(e.Data); err == nil && c.Introduce != nil {
			out = append(out, *c.Introduce)
		}
	}
	return out
}

// Subscribe implements local.Log.
func (l *Log) Subscribe(fn func(*state.View)) { l.fsm.subscribe(fn) }

// Leader returns the current leader, if this server knows one.
func (l *Log) Leader() (raft.ServerID, bool) {
	_, id := l.raft.LeaderWithID()
	return id, id != ""
}

// NextLeader returns a channel that is closed when the known leader changes. Call it before Leader to avoid
// missing a change.
func (l *Log) NextLeader() <-chan struct{} { return l.leader.Next() }

// Leads reports whether this server leads and its state machine has caught up with its
// term. It may wait for the first barrier of the term.
func (l *Log) Leads(ctx context.Context) bool { return l.ensureCaughtUp(ctx) == nil }

// Follows reports whether this server neither leads nor stands for election.
func (l *Log) Follows() bool { return l.raft.State() == raft.Follower }

// CommitIndex returns the last log index that this server knows to be committed.
func (l *Log) CommitIndex() uint64 { return l.raft.CommitIndex() }

// LastIndex returns the last log index that this server has stored, committed or not.
func (l *Log) LastIndex() uint64 { return l.raft.LastIndex() }

// LeaderCh delivers changes of this server's leadership; changes may be merged.
func (l *Log) LeaderCh() <-chan bool { return l.raft.LeaderCh() }

// Lag returns how many entries this server has stored and not applied.
func (l *Log) Lag() uint64 {
	last, applied := l.raft.LastIndex(), l.raft.AppliedIndex()
	return last - min(last, applied)
}

// AppliedIndex returns the last log index that this server has applied.
func (l *Log) AppliedIndex() uint64 { return l.raft.AppliedIndex() }

// CollectMetrics implements metric.Source.
func (l *Log) CollectMetrics(out metric.Sink) {
	out.Gauge("kvcluster_raft_term", "Current Raft term; it rises with every election.", float64(l.raft.CurrentTerm()))
	out.Gauge("kvcluster_raft_commit_index", "Latest Raft log index known to be committed.", float64(l.CommitIndex()))
	out.Gauge("kvcluster_raft_applied_index", "Latest Raft log index applied on this node.", float64(l.AppliedIndex()))
}
