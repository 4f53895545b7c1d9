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
)

// Log is one server of the replicated log. Its methods may be called from any
// goroutine after Open.
type Log struct {
	cfg       Config
	log       *slog.Logger
	fsm       *fsm
	entries   raft.LogStore
	stable    raft.StableStore
	candidacy *candidacy
	raft      *raft.Raft
	trans     raft.Transport
	fwd       Forwarder
	proofs    proofs
	questions questions

	spreading atomic.Bool  // a barrier is about to be proposed, see spread
	held      atomic.Bool  // see Hold
	appending atomic.Int32 // entries that may have passed the check of held
	applied   watch.Watch  // the state
	leader    watch.Watch  // who leads, as far as this server knows
	// lead holds the term for which a barrier has been applied here. It is a channel of
	// one and not a lock, since whoever has it may wait for a quorum.
	lead chan uint64
}

// Open starts raft on its stores; it may replay a log from disk before it returns.
// Close must be called.
func Open(cfg Config, stores Stores, transport raft.Transport, fwd Forwarder) (*Log, error) {
	cfg.applyDefaults()
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	candidacy := &candidacy{LogStore: stores.Log, hold: failureHold * cfg.Heartbeat}
	entries := &tail{LogStore: candidacy}
	l := &Log{cfg: cfg, log: cfg.Logger.With("component", "raft"), trans: transport, fwd: fwd, lead: make(chan uint64, 1), entries: entries, stable: stores.Stable, candidacy: candidacy}
	l.lead <- 0
	l.fsm = newFSM(l.log)
	l.fsm.subscribe(func(*state.View) { l.applied.Notify() })
	rc := raft.DefaultConfig()
	rc.LocalID = raft.ServerID(cfg.ServerID)
	rc.HeartbeatTimeout, rc.ElectionTimeout = cfg.Heartbeat, cfg.Heartbeat
	rc.LeaderLeaseTimeout = cfg.Heartbeat / 2
	rc.CommitTimeout = cfg.Heartbeat / 4 // how soon a lost connection is found; for the rest see spread
	rc.SnapshotThreshold, rc.TrailingLogs = cfg.SnapshotEvery, cfg.KeepLogs
	rc.NoLegacyTelemetry = true // peer IDs belong in labels, not in metric names
	rc.ShutdownOnRemove = false // a process ends as a whole, when it hears of its removal
	rc.Logger = HCLog(l.log)
	patience := newPatience()
	r, err := raft.NewRaft(rc, l.fsm, entries, stores.Stable, stores.Snapshots, newPatient(transport, patience, candidacy.abstains))
	if err != nil {
		return nil, fmt.Errorf("open raft log: %w", err)
	}
	l.raft = r
	patience.raft.Store(r)
	r.RegisterObserver(raft.NewObserver(nil, false, func(o *raft.Observation) bool {
		if _, ok := o.Data.(raft.LeaderObservation); ok {
			l.leader.Notify()
		}
		return false // there is no channel: nobody has to read one
	}))
	return l, nil
}

// closeTimeout bounds the end of raft: three messages of the transport that get no answer.
const closeTimeout = 30 * time.Second

// Close stops raft. It does not close the stores, so it waits for everything that may use
// them: mostly for one message of the transport at most.
func (l *Log) Close() error {
	ctx, cancel := context.WithTimeout(context.Background(), closeTimeout)
	defer cancel()
	l.questions.close(2 * l.cfg.Heartbeat)
	if _, err := await(ctx, new(questions), l.raft.Shutdown); err != nil {
		return fmt.Errorf("stop raft: %w", err)
	}
	return nil
}

// Found makes this server the first voter of a new cluster and applies the first
// entries. It fails with ErrFounded on a data folder that has been used, unless all that
// ever happened there is a founding that did not come to its first entry.
func (l *Log) Found(ctx context.Context, addr raft.ServerAddress, first ...state.Command) error {
	// Raft bootstraps in two writes, the term and then the configuration, and refuses to repeat it
	// after the first. No leader has term 1, so this server has not heard from one.
	if l.raft.LastIndex() == 0 && l.raft.CurrentTerm() == 1 {
		if err := l.stable.SetUint64([]byte("CurrentTerm"), 0); err != nil {
			return fmt.Errorf("found cluster: reset an interrupted bootstrap: %w", err)
		}
	}
	_, err := await(ctx, &l.questions, func() raft.Future {
		return l.raft.BootstrapCluster(raft.Configuration{Servers: []raft.Server{{
			ID: raft.ServerID(l.cfg.ServerID), Address: addr, Suffrage: raft.Voter,
		}}})
	})
	if errors.Is(err, raft.ErrCantBootstrap) {
		err = l.unfinished(ctx)
	}
	if err != nil {
		return fmt.Errorf("found cluster: %w", err)
	}
	for _, c := range first {
		if err := l.proposeUntilLed(ctx, c); err != nil {
			return fmt.Errorf("found cluster: %w", err)
		}
	}
	return nil
}

// Used reports whether this server's stores held anything when they were opened, or do
// by now.
func (l *Log) Used() bool { return l.raft.LastIndex() > 0 || l.raft.CurrentTerm() > 0 }

// unfinished returns nil if this server is its whole group and leads it, and the log
// does not found a cluster: the process died between the two steps of Found.
func (l *Log) unfinished(ctx context.Context) error {
	for {
		changed := l.applied.Next()
		servers, err := l.Servers()
		if err != nil {
			return err
		}
		if len(servers) != 1 || servers[0].ID != raft.ServerID(l.cfg.ServerID) || l.View().Cluster.ClusterID != "" {
			return ErrFounded
		}
		if l.Leads(ctx) {
			if l.View().Cluster.ClusterID != "" {
				return ErrFounded
			}
			return nil
		}
		if err := l.pause(ctx, changed); err != nil {
			return err
		}
	}
}

// proposeUntilLed repeats a command while the first election is under way.
func (l *Log) proposeUntilLed(ctx context.Context, c state.Command) error {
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

// Introduced returns the members that entries name which this server has stored and not
// applied, the latest first. Without a leader nobody knows which of them are decided: it
// is for telling people whom a server waits for.
func (l *Log) Introduced() (out []state.Member) {
	for i := l.raft.LastIndex(); i > l.raft.AppliedIndex(); i-- {
		var e raft.Log
		if err := l.entries.GetLog(i, &e); err != nil {
			break // older ones have gone into a snapshot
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

// Subscribe implements cluster.Log.
func (l *Log) Subscribe(fn func(*state.View)) { l.fsm.subscribe(fn) }

// Leader returns the server that leads, as far as this one knows.
func (l *Log) Leader() (raft.ServerID, bool) {
	_, id := l.raft.LeaderWithID()
	return id, id != ""
}

// NextLeader returns a channel that is closed when that changes. Take it before Leader.
func (l *Log) NextLeader() <-chan struct{} { return l.leader.Next() }

// Leads reports whether this server leads and its state machine has caught up with its
// term. It may wait for the first barrier of the term.
func (l *Log) Leads(ctx context.Context) bool { return l.current(ctx) == nil }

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
