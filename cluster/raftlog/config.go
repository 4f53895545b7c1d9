package raftlog

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvcluster/kvcluster/cluster/state"
)

// MaxVoters bounds the number of voters. Five tolerate two failures, and more would slow commits down.
const MaxVoters = 5

// Errors of the log.
var (
	// ErrNoLeader means that no leader is available to serve the request. The caller should retry.
	ErrNoLeader = errors.New("no leader")
	// ErrUnknownOutcome means that the command may or may not be applied. The caller should propose it again
	// with the same ID.
	ErrUnknownOutcome = errors.New("outcome not known")
	// ErrBootstrapped means that a node cannot bootstrap a cluster because it already has data.
	ErrBootstrapped = errors.New("this data directory already belongs to a cluster")
)

// Stores holds Raft's persistent state. Package cluster/disk opens the stores in the data directory;
// simulations keep them in memory.
type Stores struct {
	Log       LogStore
	Stable    raft.StableStore
	Snapshots raft.SnapshotStore
}

// LogStore holds the entries of the log.
type LogStore interface {
	raft.LogStore
	// Full reports that an append would be refused for lack of disk space.
	Full() bool
}

// Transport connects the servers. Wire implements it over TCP.
type Transport interface {
	raft.Transport
	raft.WithPreVote
	raft.WithClose
}

// Forwarder sends a follower's command to the leader and returns its result.
type Forwarder interface {
	Forward(ctx context.Context, leader raft.ServerID, command []byte) (state.Result, error)
}

// Config configures a Log. A zero duration selects the default.
type Config struct {
	ServerID string
	// Heartbeat is Raft's heartbeat timeout and election timeout. Default 1 s.
	Heartbeat time.Duration
	// SnapshotEvery and KeepLogs are raft's snapshot threshold and trailing logs.
	// Defaults 1,024 and 1,024: entries are few and small.
	SnapshotEvery, KeepLogs uint64
	// ApplyTimeout bounds the enqueueing of one command. Default 5 s.
	ApplyTimeout time.Duration
	Logger       *slog.Logger
}

func (c *Config) applyDefaults() {
	if c.Heartbeat == 0 {
		c.Heartbeat = time.Second
	}
	if c.SnapshotEvery == 0 {
		c.SnapshotEvery = 1024
	}
	if c.KeepLogs == 0 {
		c.KeepLogs = 1024
	}
	if c.ApplyTimeout == 0 {
		c.ApplyTimeout = 5 * time.Second
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
}

// Validate reports all invalid settings.
func (c Config) Validate() error {
	var errs []error
	if c.ServerID == "" {
		errs = append(errs, errors.New("raft: no server id"))
	}
	if c.Heartbeat < 0 || c.ApplyTimeout < 0 {
		errs = append(errs, fmt.Errorf("raft: negative time: heartbeat %v, apply %v", c.Heartbeat, c.ApplyTimeout))
	}
	return errors.Join(errs...)
}
