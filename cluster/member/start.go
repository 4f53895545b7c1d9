package member

import (
	"context"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
)

// Waiting is what a member waits for that does not serve yet.
type Waiting struct {
	Reason string // in a word
	For    string // in a sentence
	// Missing are the members whose return would end it.
	Missing []state.Member
}

// Waiting returns what Run waits for before it calls serve. It may be called at any time.
func (m *Member) Waiting() Waiting { return *m.waiting.Load() }

func (m *Member) waitFor(w Waiting) { m.waiting.Store(&w) }

const (
	// lookEvery is how often a node that waits to become a member looks for what.
	lookEvery = 500 * time.Millisecond
	// firstReport is after how long it says so, and nextReport how often it does again while
	// it waits for the same.
	firstReport, nextReport = 2 * time.Second, 30 * time.Second
)

// awaitMembership returns when the log calls this process a member.
func (m *Member) awaitMembership(ctx context.Context) error {
	done := make(chan error, 1)
	go func() { done <- m.control.WaitMember(ctx) }()
	start, t := time.Now(), time.NewTicker(lookEvery)
	defer t.Stop()
	var told string
	next := start.Add(firstReport)
	for {
		reason, text, missing := m.control.Waiting()
		text = m.withIncompatibility(text)
		m.waitFor(Waiting{reason, text, missing})
		if now := time.Now(); now.Sub(start) >= firstReport && (text != told || !now.Before(next)) {
			told, next = text, now.Add(nextReport)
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

// How far a process has come into the cluster. Before it enters, nobody takes it in, and it
// may end without a word.
const (
	outside int32 = iota
	joining       // for the first time, and without its share yet; control is set
	inside
	ended // before it entered
)

// enter decides between this process and one that is told to end: only one of them is true.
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

// shareEvery is how often a node that joins for the first time looks whether it has its share.
const shareEvery = time.Second

// watchFirstJoin notes when a first join is over: this node owns partitions, as many as
// a look before, all are ready, and no more are on their way.
func (m *Member) watchFirstJoin() {
	for last := 0; m.wait(m.life, shareEvery); {
		owned, complete := share(m.control.View(), m.cfg.Self.Name)
		if complete && owned > 0 && owned == last {
			m.entry.Store(inside)
			return
		}
		last = owned
	}
}

// share returns how many partitions a member owns, and whether it has all of them and is
// given no more at the moment.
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

// Withdraw is for a process that somebody ends by hand. If it is joining for the first
// time and does not have its share yet, it is removed from the cluster again, and Run ends
// with control.ErrRemoved; it returns true, and Run is to be given some time. Else, and when
// the cluster needs it already or does not answer until ctx ends, there is nothing to wait for.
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
