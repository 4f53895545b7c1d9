package control

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvcluster/kvcluster/cluster/gossip"
	"github.com/kvcluster/kvcluster/cluster/plan"
	"github.com/kvcluster/kvcluster/cluster/raftlog"
)

// vacancy is what a node that does not lead knows of the death of who did.
type vacancy struct {
	leader raft.ServerID // the last one that was alive
	since  time.Time     // when gossip called it dead; zero = it is not
	tries  int
}

const (
	// nextTry is after what time another node sees to it: an election takes two messages and
	// two writes to the disk.
	nextTry = 500 * time.Millisecond
	// askVoters bounds the question how far the voters are.
	askVoters = 200 * time.Millisecond
	// handOverPoll is how often it is looked whether somebody else leads.
	handOverPoll = 10 * time.Millisecond
)

// HandOver has another voter lead before this process ends. It returns when this one does not lead any
// more, nobody else could, or ctx is done.
func (c *Control) HandOver(ctx context.Context) {
	c.ending.Store(true)
	c.poke()
	for {
		leader, _ := c.deps.Log.Leader()
		if q := c.Quorum(); leader != raft.ServerID(c.cfg.Self.ServerID) || q.Alive < 2 {
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(handOverPoll):
		}
	}
}

// succeed sees to the election of another leader when gossip calls the present one dead. By
// itself raft elects one when most voters have noticed: each looks at a random moment, and whoever
// asks for votes before that is refused and waits. That takes one to three heartbeat time-outs,
// most often longer than gossip. So one of the living voters does what the dead leader would have
// done, had it known: it asks the one that has most of the log to lead. Gossip alone deposes
// nobody: see raftlog.Elect.
func (c *Control) succeed(ctx context.Context, peers map[string]gossip.Peer, health map[string]plan.Health) {
	v, now := &c.vacancy, time.Now()
	if id, led := c.deps.Log.Leader(); led && peers[string(id)].Alive {
		*v = vacancy{leader: id}
	}
	dead, known := peers[string(v.leader)]
	if !known || dead.Alive {
		v.since = time.Time{}
		return
	}
	if v.since.IsZero() {
		v.since, v.tries = now, 0
	}
	if now.Sub(v.since) < time.Duration(v.tries)*nextTry {
		return
	}
	v.tries++
	seats, servers, _, err := c.seats(peers, health)
	if err != nil {
		return
	}
	voters := len(slices.DeleteFunc(slices.Clone(seats), func(s seat) bool { return !s.voter }))
	living := slices.DeleteFunc(seats, func(s seat) bool { return !s.voter || !s.alive })
	if len(living) <= voters/2 {
		return // nobody can be elected
	}
	slices.SortFunc(living, func(a, b seat) int { return cmp.Compare(a.name, b.name) })
	if !living[(v.tries-1)%len(living)].self {
		return
	}
	to, ok := c.heir(ctx, living)
	if !ok {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, nextTry)
	defer cancel()
	err = c.deps.Log.Elect(ctx, servers[to.id])
	if errors.Is(err, raftlog.ErrLed) {
		v.tries-- // a moment too soon: again with the next step
		return
	}
	if err != nil {
		c.log.Info("the leader appears dead and no election has started", "leader", dead.Name, "voter", to.name, "error", err)
		return
	}
	c.log.Info("the leader is dead: another voter was asked to lead", "leader", dead.Name, "voter", to.name)
}

// heir returns the other voter that has most of the log. One that stands for election already
// is none: it would not hear.
func (c *Control) heir(ctx context.Context, living []seat) (best seat, ok bool) {
	ctx, cancel := context.WithTimeout(ctx, askVoters)
	defer cancel()
	states := make([]status, len(living))
	var asking sync.WaitGroup
	for i, s := range living {
		if !s.self {
			asking.Go(func() {
				if st, err := c.askStatus(ctx, s.name); err == nil && st.ServerID == s.id {
					states[i] = st
				}
			})
		}
	}
	asking.Wait()
	last := uint64(0)
	for i, st := range states {
		if st.Follows && !st.Abstains && st.Last > last {
			best, last, ok = living[i], st.Last, true
		}
	}
	return best, ok
}
