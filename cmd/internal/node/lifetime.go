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
	"github.com/kvcluster/kvcluster/router"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// ErrInterrupted is the cause of the end of a node's context when somebody ends it by hand: a
// first join that is under way is then taken back. Whoever manages services starts again what
// he ends, so that such a node stays a member.
var ErrInterrupted = errors.New("interrupted")

// withdrawTimeout is how long that may take. A withdrawal is one Raft entry and not a graceful
// leave, which would resume after a restart.
const withdrawTimeout = 10 * time.Second

// lifetime returns the context that a member runs in: it ends with ctx, or a little later when
// a first join has to be taken back before, which withdrawn then says. stop must be called
// when the member has ended.
func lifetime(ctx context.Context, m *member.Member) (running context.Context, withdrawn *atomic.Bool, stop func()) {
	running, end := context.WithCancel(context.WithoutCancel(ctx))
	withdrawn = &atomic.Bool{}
	ignore := context.AfterFunc(ctx, func() {
		defer end()
		if !errors.Is(context.Cause(ctx), ErrInterrupted) {
			return
		}
		withdrawing, cancel := context.WithTimeout(running, withdrawTimeout)
		defer cancel()
		if m.Withdraw(withdrawing) {
			withdrawn.Store(true)
			<-withdrawing.Done() // of the time-out or, when it is no member any more, of stop
		}
	})
	return running, withdrawn, func() { ignore(); end() }
}

// startup says what a node waits for that does not serve yet.
type startup struct {
	cfg    Config
	began  time.Time
	member atomic.Pointer[member.Member]
	others atomic.Pointer[string] // what is waited for before there is a member
	label  string                 // why it may be in vain; set before anybody asks
	stored func() *catalog.View   // the workers in this node's Raft log
}

// noteLabel remarks that a member has another --cluster than last time: then it hears none of the others, who
// seem dead to it.
func (s *startup) noteLabel(c *ClusterConfig, member bool, logger *slog.Logger) {
	was, err := lastAddresses(c.Data)
	if err != nil || !member || was.Label == "" || was.Label == c.Label {
		return
	}
	s.label = fmt.Sprintf("; --cluster is %q now and was %q last time: all nodes need the same", c.Label, was.Label)
	logger.Warn("--cluster has changed: nodes with a different cluster name ignore this node", "now", c.Label, "last_time", was.Label)
}

// waitsFor notes for what the node waits, and logs it when it is news.
func (s *startup) waitsFor(logger *slog.Logger) func(string) {
	return func(text string) {
		if was := s.others.Swap(&text); was == nil || *was != text {
			logger.Info("this node does not serve yet", "for", text)
		}
	}
}

func (s *startup) waits() router.Starting {
	out := router.Starting{Node: s.cfg.Name, Version: s.cfg.Version, Since: s.began, Wait: router.Wait{Reason: search.NotReadyJoining, For: "the other nodes to respond"}}
	if text := s.others.Load(); text != nil {
		out.Wait.For = *text
	}
	if m := s.member.Load(); m != nil {
		w := m.Waiting()
		out.Wait = router.Wait{Reason: w.Reason, For: w.For, Unreachable: named(w.Missing)}
		if w.Reason == control.WaitingForMajority {
			out.StoredWorkers = s.stored
		}
	}
	out.Wait.For += s.label
	return out
}

// named returns members with their address in the log's own configuration.
func named(members []state.Member) (out []string) {
	for _, m := range members {
		out = append(out, fmt.Sprintf("%s (%s)", m.Name, m.Raft))
	}
	return out
}
