package member

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/cluster/control"
	"github.com/kvcluster/kvcluster/cluster/member/internal/peers"
	"github.com/kvcluster/kvcluster/cluster/raftlog"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/transport"
)

// Waiting describes why a member is not serving yet.
type Waiting struct {
	Reason string // a machine-readable code
	For    string // a description for operators
	// Missing lists the members whose return would end the wait.
	Missing []state.Member
}

// Waiting returns what Run waits for before it calls serve. It may be called at any time.
func (m *Member) Waiting() Waiting { return *m.waiting.Load() }

const (
	// waitPollInterval is how often a node that awaits admission updates its Waiting status.
	waitPollInterval = 500 * time.Millisecond
	// firstWarning is the delay before the wait is logged.
	firstWarning = 2 * time.Second
	// nextWarning is the interval at which an unchanged reason is logged again.
	nextWarning = 30 * time.Second
)

// join announces this node or bootstraps a cluster, and returns once the log lists this process as a member.
func (m *Member) join(g *componentGroup) error {
	m.background.Go(func(ctx context.Context) { m.phase.watchFirstJoin(ctx, m.peers) })
	// After the announcement, the leader may admit this node.
	if err := announce(m.gossip, &m.cfg); err != nil {
		return err
	}
	if m.cfg.Bootstrap {
		m.waiting.Store(&Waiting{Reason: "founding", For: "the Raft log to start"})
		_, err := control.Bootstrap(g.Context(), m.raft, m.gossip, control.BootstrapConfig{
			First:      m.cfg.Self,
			ClusterID:  m.cfg.ClusterID,
			Partitions: m.cfg.Partitions,
			Replicas:   m.cfg.Replicas,
			Protocol:   m.cfg.MaxProtocol,
		})
		if err != nil && !errors.Is(err, raftlog.ErrBootstrapped) {
			return err
		}
	}
	g.Run("peers", m.followPeers)
	g.Run("control", m.control.Run)
	return m.awaitMembership(g.Context())
}

// awaitMembership keeps Waiting current, and logs it, until the log lists this process as a member.
func (m *Member) awaitMembership(ctx context.Context) error {
	done := make(chan error, 1)
	go func() { done <- m.control.WaitMember(ctx) }()
	ticker := time.NewTicker(waitPollInterval)
	defer ticker.Stop()
	start := time.Now()
	var logged string
	var loggedAt time.Time
	for {
		reason, text, missing := m.control.Waiting()
		if err := m.gossip.Incompatibility(); err != nil {
			text = "compatible peers. " + err.Error() + " Otherwise: " + text
		}
		m.waiting.Store(&Waiting{Reason: reason, For: text, Missing: missing})

		warningDue := text != logged || time.Since(loggedAt) >= nextWarning
		if waited := time.Since(start); waited >= firstWarning && warningDue {
			logged = text
			loggedAt = time.Now()
			args := []any{"for", text, "since", waited.Round(time.Second)}
			for _, x := range missing {
				args = append(args, x.Name, x.Raft)
			}
			m.log.Warn("this node does not serve yet", args...)
		}
		select {
		case err := <-done:
			return err
		case <-ticker.C:
		}
	}
}

// Withdraw undoes an incomplete first join when an operator stops the process. It returns true if the
// node has been removed from the cluster. The caller should then allow Run time to return
// control.ErrRemoved. It returns false if no first join is in progress, the cluster already needs the
// node, or ctx ends first.
func (m *Member) Withdraw(ctx context.Context) bool {
	if m.phase.cancelUnannounced() || !m.phase.inFirstJoin() {
		return false
	}
	m.log.Info("cancelling this node's interrupted first join")
	if err := m.control.Withdraw(ctx); err != nil {
		m.log.Warn("cannot cancel this node's join", "error", err)
		return false
	}
	return true
}

// joinPhase tracks how far this process has joined the cluster. It is safe for concurrent use.
type joinPhase struct{ value atomic.Int32 }

const (
	unannounced int32 = iota // the leader cannot admit this process, so it may exit without notice
	firstJoin                // joining for the first time, without its partitions yet; Member.control is set
	joined                   // has bootstrapped, restarted or completed its first join
	cancelled                // stopped while unannounced
)

// begin ends the phase unannounced. It returns false if the join was cancelled; the process must then exit.
func (p *joinPhase) begin(first bool) bool {
	if first {
		return p.value.CompareAndSwap(unannounced, firstJoin)
	}
	return p.value.CompareAndSwap(unannounced, joined)
}

// cancelUnannounced prevents the join, and reports whether that was still possible.
func (p *joinPhase) cancelUnannounced() bool { return p.value.CompareAndSwap(unannounced, cancelled) }

func (p *joinPhase) inFirstJoin() bool { return p.value.Load() == firstJoin }

// watchFirstJoin ends the first join when it is complete: this node owns partitions, their number is unchanged
// since the last check, all are ready, and no move targets this node.
func (p *joinPhase) watchFirstJoin(ctx context.Context, directory *peers.Directory) {
	previous := 0
	for p.inFirstJoin() && transport.Sleep(ctx, pollEvery) == nil {
		owned, complete := share(directory.View(), directory.Self())
		if complete && owned > 0 && owned == previous {
			p.value.Store(joined)
		}
		previous = owned
	}
}

// share returns the number of partitions that a member owns. complete is true if all of them are ready
// and no move targets the member.
func share(v *state.View, name string) (owned int, complete bool) {
	complete = true
	for p, owners := range v.Owners {
		for _, o := range owners {
			if o.Name == name {
				owned++
				complete = complete && v.Ready(uint32(p), name)
			}
		}
	}
	for _, j := range v.Jobs {
		for _, x := range j.Moves {
			complete = complete && x.To != name
		}
	}
	return owned, complete
}
