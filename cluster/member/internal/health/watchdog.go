// Package health decides whether this node should serve. A Watchdog takes a stalled node out of service, and a
// Checker responds to readiness probes.
package health

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/cluster/member/internal/tasks"
	"github.com/kvcluster/kvcluster/cluster/raftlog"
	"github.com/kvcluster/kvcluster/cluster/replication/receive"
	"github.com/kvcluster/kvcluster/cluster/stream"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/transport/link"
)

// Watchdog makes a stalled node behave like an unresponsive one until it makes progress again: its replicas are
// unreadable, its link sessions are suspended, and it abstains from elections. The zero value reports no stall.
// It is safe for concurrent use.
type Watchdog struct {
	part atomic.Pointer[string] // see Stalled
}

// Watched lists what a Watchdog polls and suspends. All fields are required.
type Watched struct {
	Lanes indexer.Index
	Loops *stream.Manager
	Owner *receive.Owner
	Hub   *link.Hub
	Raft  *raftlog.Log
	Log   *slog.Logger
}

// Stalled names the lane or event loop that makes no progress, or returns "".
func (w *Watchdog) Stalled() string {
	if part := w.part.Load(); part != nil {
		return *part
	}
	return ""
}

// Run polls the lanes and loops until ctx is done.
func (w *Watchdog) Run(ctx context.Context, node Watched) error {
	defer w.setStalled(node, "")
	detector := newStallDetector(node.Lanes, node.Loops)
	for last := time.Now(); tasks.NextPoll(ctx); last = time.Now() {
		part := detector.poll(time.Since(last))
		switch was := w.Stalled(); part {
		case was:
			continue
		case "":
			node.Log.Info("the index makes progress again", "was_stalled", was)
		default:
			node.Log.Warn("the index makes no progress; this node's replicas and streams are out of service until it does", "stalled", part)
		}
		w.setStalled(node, part)
	}
	return nil
}

func (w *Watchdog) setStalled(node Watched, part string) {
	stalled := part != ""
	node.Owner.Suspend(stalled)
	node.Hub.Suspend(stalled) // other owners stop trusting this node's streams, and stop waiting for it
	node.Raft.SetUnfit(stalled)
	w.part.Store(&part)
}
