package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/cluster/control"
	"github.com/kvcluster/kvcluster/cluster/member"
	"github.com/kvcluster/kvcluster/cluster/search"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/server"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// ErrInterrupted is the cancellation cause of a node's context when an operator interrupts the process. A
// first join that is in progress is then withdrawn. With any other cause the node stays a member, because a
// service manager restarts the processes that it stops.
var ErrInterrupted = errors.New("interrupted")

// withdrawTimeout bounds that withdrawal. A withdrawal is one Raft entry and not a graceful leave, which would
// resume after a restart.
const withdrawTimeout = 10 * time.Second

// memberContext returns the context in which a member runs. It ends with ctx, unless the node must leave first, or
// withdraw its first join; the latter sets withdrawn. The caller must call stop after the member has stopped.
func memberContext(ctx context.Context, m *member.Member, c *ClusterConfig) (running context.Context, withdrawn *atomic.Bool, stop func()) {
	running, end := context.WithCancel(context.WithoutCancel(ctx))
	withdrawn = &atomic.Bool{}
	ignore := context.AfterFunc(ctx, func() {
		defer end()
		if c.LeaveOnShutdown || c.ScaledAway != nil && c.ScaledAway(running) {
			leaving, cancel := context.WithTimeout(running, c.LeaveTimeout)
			defer cancel()
			if m.Leave(leaving) {
				<-leaving.Done() // until the timeout, or until the member exits and stop is called
			}
			return
		}
		if !errors.Is(context.Cause(ctx), ErrInterrupted) {
			return
		}
		withdrawing, cancel := context.WithTimeout(running, withdrawTimeout)
		defer cancel()
		if m.Withdraw(withdrawing) {
			withdrawn.Store(true)
			<-withdrawing.Done() // until the timeout, or until the removed member exits and stop is called
		}
	})
	return running, withdrawn, func() { ignore(); end() }
}

// startup reports what a node is waiting for before it serves. HTTP handlers read it while runMember
// proceeds. The fields that are not atomic are set before the HTTP port opens.
type startup struct {
	cfg        Config
	began      time.Time                     // when the node started
	member     atomic.Pointer[member.Member] // nil until the member is created
	waitingFor atomic.Pointer[string]        // what the node waits for until then
	label      string                        // a note about a changed --cluster, appended to the reason
	stored     func() *catalog.View          // the workers in this node's Raft log
}

// noteLabel warns if a member's --cluster differs from its previous run. Gossip then ignores the other
// nodes, so they appear dead.
func (s *startup) noteLabel(c *ClusterConfig, member bool, logger *slog.Logger) {
	was, err := lastAddresses(c.Data)
	if err != nil || !member || was.Label == "" || was.Label == c.Label {
		return
	}
	s.label = fmt.Sprintf("; --cluster is %q now and was %q last time: all nodes need the same", c.Label, was.Label)
	logger.Warn("--cluster has changed: nodes with a different cluster name ignore this node", "now", c.Label, "last_time", was.Label)
}

// waitReporter returns a function that records what the node is waiting for, and logs each change.
func (s *startup) waitReporter(logger *slog.Logger) func(string) {
	return func(text string) {
		if was := s.waitingFor.Swap(&text); was == nil || *was != text {
			logger.Info("this node does not serve yet", "for", text)
		}
	}
}

func (s *startup) waits() server.Starting {
	out := server.Starting{Node: s.cfg.Name, Version: s.cfg.Version, Since: s.began}
	out.Readiness = api.Readiness{Reason: search.NotReadyJoining, WaitingFor: "the other nodes to respond"}
	if text := s.waitingFor.Load(); text != nil {
		out.WaitingFor = *text
	}
	if m := s.member.Load(); m != nil {
		w := m.Waiting()
		out.Readiness = api.Readiness{Reason: w.Reason, WaitingFor: w.For, Unreachable: withRaftAddresses(w.Missing)}
		if w.Reason == control.WaitingForMajority {
			out.StoredWorkers = s.stored
		}
	}
	out.WaitingFor += s.label
	return out
}

// withRaftAddresses formats each member as its name and its Raft address.
func withRaftAddresses(members []state.Member) (out []string) {
	for _, m := range members {
		out = append(out, fmt.Sprintf("%s (%s)", m.Name, m.Raft))
	}
	return out
}
