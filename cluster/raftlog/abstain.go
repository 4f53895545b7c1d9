package raftlog

import (
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

const (
	// failureHold is the number of heartbeat timeouts for which a server abstains after an append failed
	// although its store was not full. It is long enough for another server to win an election.
	failureHold = 10
	// pausedTimeout is the heartbeat timeout of a sole voter that abstains.
	pausedTimeout = 24 * time.Hour
)

// candidacy decides whether this server stands for election. A server that cannot append would
// win, fail to store the first entry of its term and step down, again and again. It still votes.
type candidacy struct {
	LogStore
	hold     time.Duration             // how long to abstain after failedAt; immutable
	failedAt atomic.Pointer[time.Time] // time of the latest failed append to a store that was not full; nil after a success
	unfit    atomic.Bool               // see Log.SetUnfit
	yields   atomic.Bool               // see Log.SetReluctant
}

// StoreLog implements raft.LogStore.
func (c *candidacy) StoreLog(log *raft.Log) error { return c.StoreLogs([]*raft.Log{log}) }

// StoreLogs implements raft.LogStore.
func (c *candidacy) StoreLogs(logs []*raft.Log) error {
	err := c.LogStore.StoreLogs(logs)
	if err == nil {
		c.failedAt.Store(nil)
	} else if !c.Full() {
		c.failedAt.Store(new(time.Now()))
	}
	return err
}

func (c *candidacy) unwritable() bool {
	at := c.failedAt.Load()
	return at != nil && time.Since(*at) < c.hold || c.Full()
}

func (c *candidacy) abstains() bool { return c.unfit.Load() || c.yields.Load() || c.unwritable() }

// RequestVote implements raft.Transport. An abstaining server gets here only when a leadership
// transfer made it skip the pre-vote.
func (t gatedTransport) RequestVote(id raft.ServerID, target raft.ServerAddress, args *raft.RequestVoteRequest, resp *raft.RequestVoteResponse) error {
	if t.abstains() {
		resp.Term, resp.Granted = args.Term, false
		return nil
	}
	t.stood.Store(new(time.Now()))
	return t.Transport.RequestVote(id, target, args, resp)
}

// RequestPreVote implements raft.Transport. A refused pre-vote leaves the term unchanged.
func (t gatedTransport) RequestPreVote(id raft.ServerID, target raft.ServerAddress, args *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse) error {
	if t.abstains() {
		resp.Term, resp.Granted = args.Term, false
		return nil
	}
	return t.Transport.RequestPreVote(id, target, args, resp)
}

// SetUnfit keeps this server out of elections for a reason other than its disk, or lets it back in.
func (l *Log) SetUnfit(unfit bool) { l.candidacy.unfit.Store(unfit) }

// SetReluctant keeps this server out of elections, unless the others have failed to elect a leader: it may be the only
// voter with the whole log. One goroutine must call it periodically.
func (l *Log) SetReluctant(reluctant bool) {
	_, led := l.Leader()
	l.candidacy.yields.Store(reluctant && (led || time.Since(l.raft.LastContact()) < 3*l.cfg.Heartbeat))
}

// Abstains reports whether this server declines to stand for election. It still votes.
func (l *Log) Abstains() bool { return l.candidacy.abstains() || l.DiskStalled() }

// Full reports whether the log's disk is too full for appends.
func (l *Log) Full() bool { return l.candidacy.Full() }

// PaceElections stops the elections of a sole voter that cannot append, and resumes them when it
// can. A sole voter requests no votes, so only a long timeout can stop its elections. One goroutine must
// call it periodically and after a change of leadership.
func (l *Log) PaceElections() error {
	timeout := l.cfg.Heartbeat
	if l.Follows() && l.soleVoter() && l.candidacy.unwritable() {
		timeout = pausedTimeout
	}
	rc := l.raft.ReloadableConfig()
	if rc.HeartbeatTimeout == timeout {
		return nil
	}
	rc.HeartbeatTimeout, rc.ElectionTimeout = timeout, timeout
	return l.raft.ReloadConfig(rc)
}

func (l *Log) soleVoter() bool {
	servers, _ := l.Servers()
	votes := false
	for _, s := range servers {
		if s.Voter && s.ID != raft.ServerID(l.cfg.ServerID) {
			return false
		}
		votes = votes || s.Voter
	}
	return votes
}
