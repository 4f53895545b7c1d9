package member

import (
	"context"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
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

func (m *Member) waitFor(w Waiting) { m.waiting.Store(&w) }

const (
	// waitPollInterval is how often a node that awaits admission updates its Waiting status.
	waitPollInterval = 500 * time.Millisecond
	// firstReport is the delay before the wait is logged. nextReport is the interval at which an
	// unchanged reason is logged again.
	firstReport, nextReport = 2 * time.Second, 30 * time.Second
)

// awaitMembership blocks until the log lists this process as a member.
func (m *Member) awaitMembership(ctx context.Context) error {
	done := make(chan error, 1)
	go func() { done <- m.control.WaitMember(ctx) }()
	start, t := time.Now(), time.NewTicker(waitPollInterval)
	defer t.Stop()
	var logged string
	next := start.Add(firstReport)
	for {
		reason, text, missing := m.control.Waiting()
		text = m.withIncompatibility(text)
		m.waitFor(Waiting{reason, text, missing})
		if now := time.Now(); now.Sub(start) >= firstReport && (text != logged || !now.Before(next)) {
			logged, next = text, now.Add(nextReport)
			args := []any{"for", text, "since", now.Sub(start).Round(time.Second)}
			for _, x := range missing {
				args = append(args, x.Name, x.Raft)
			}
			m.log.Warn("this node does not serve yet", args...)
		}
		select {
		case err := <-done:
			return err
		case <-t.C:
		}
	}
}

// Values of Member.entry, which tracks how far this process has joined the cluster. A process that is
// outside cannot be admitted, so it may exit without notice.
const (
	outside int32 = iota
	joining       // joining for the first time, without its partitions yet; Member.control is set
	inside        // has bootstrapped, restarted or completed its first join
	ended         // withdrawn while still outside
)

// enter leaves the outside state. It returns false if Withdraw came first; the process must then exit.
func (m *Member) enter() bool {
	if m.cfg.Found || m.raft.Used() {
		return m.entry.CompareAndSwap(outside, inside)
	}
	if !m.entry.CompareAndSwap(outside, joining) {
		return false
	}
	m.pending.Go(m.watchFirstJoin)
	return true
}

// shareEvery is the interval at which a first join is checked for completion.
const shareEvery = time.Second

// watchFirstJoin moves entry to inside when the first join is complete: this node owns partitions, their
// number is unchanged since the last check, all are ready, and no move targets this node.
func (m *Member) watchFirstJoin() {
	for last := 0; m.wait(m.runCtx, shareEvery); {
		owned, complete := share(m.control.View(), m.cfg.Self.Name)
		if complete && owned > 0 && owned == last {
			m.entry.Store(inside)
			return
		}
		last = owned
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

// Withdraw undoes an incomplete first join when an operator stops the process. It returns true if the
// node has been removed from the cluster. The caller should then allow Run time to return
// control.ErrRemoved. It returns false if no first join is in progress, the cluster already needs the
// node, or ctx ends first.
func (m *Member) Withdraw(ctx context.Context) bool {
	if m.entry.CompareAndSwap(outside, ended) || m.entry.Load() != joining {
		return false
	}
	m.log.Info("cancelling this node's interrupted first join")
	if err := m.control.Withdraw(ctx); err != nil {
		m.log.Warn("cannot cancel this node's join", "error", err)
		return false
	}
	return true
}
