package driver

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/report"
	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/router/api"
)

// CheckRunning fails if a process has exited by itself.
func (c *Cluster) CheckRunning() {
	for _, n := range c.Processes() {
		if n.Process != nil && !n.leaving.Load() && n.Failure() != nil {
			c.exitReported.Store(true)
			bench.Check(fmt.Errorf("%w: %w", bench.ErrCluster, n.Failure()))
		}
	}
}

// Await is AwaitFor with Config.Timeout.
func (c *Cluster) Await(what string, try func() error) { c.AwaitFor(c.Timeout, what, try) }

// AwaitFor polls until try returns nil, while all processes run. Its error includes the problems that a node reports.
func (c *Cluster) AwaitFor(limit time.Duration, what string, try func() error) {
	err := c.Poll(limit, func() error {
		c.CheckRunning()
		return try()
	})
	if err == nil {
		return
	}
	if nodes := c.Nodes(); len(nodes) > 0 {
		if status, unknown := Get[api.Status](c, nodes[0], "status"); unknown == nil {
			err = fmt.Errorf("%w; streams: %v; problems: %v", err, status.Listeners, status.Problems)
		}
	}
	bench.Check(fmt.Errorf("%w: waited %v for %s: %w", bench.ErrCluster, limit, what, err))
}

// Balanced returns nil if every node sees all members alive, each partition with its ready owners, and no move in progress.
func (c *Cluster) Balanced() error {
	for _, n := range c.Nodes() {
		members, err := Get[[]api.Member](c, n, "members")
		if slices.ContainsFunc(members, func(m api.Member) bool { return !m.Alive }) {
			return fmt.Errorf("%s sees a dead member", n.Name)
		}
		if _, unsettled := c.shardsAt(n); err != nil || unsettled != nil {
			return cmp.Or(err, unsettled)
		}
	}
	return nil
}

// shardsAt returns a node's shard map, with an error unless it is a settled one.
func (c *Cluster) shardsAt(n *Node) (api.Shards, error) {
	shards, err := Get[api.Shards](c, n, "shards")
	members := len(c.Nodes())
	switch what := rig.Unbalanced(shards, members, c.Replicas); {
	case err != nil:
		return shards, err
	case c.given && len(shards.Changes) > 0: // its replicas and weights are unknown
		return shards, fmt.Errorf("%s: %d changes of the shard map are in progress", n.Name, len(shards.Changes))
	case !c.given && what != "":
		return shards, fmt.Errorf("%s: %s", n.Name, what)
	}
	return shards, nil
}

// ReplicasPerBlock returns how many nodes hold each block.
func (c *Cluster) ReplicasPerBlock() int {
	return min(c.Replicas, len(c.Nodes()))
}

// Rest describes when a cluster is at rest. Its errors say what still changes.
type Rest struct {
	Interval, Limit time.Duration
	// Activity is polled, and must return nil for the time that Quiet returns.
	Activity func() error
	Quiet    func() time.Duration
	// Confirm must then return nil too. It may cost too much for polling.
	Confirm func() error
}

// AwaitRestBy waits until the cluster is at rest, and returns how many polls have shown that.
func (c *Cluster) AwaitRestBy(rest Rest) (polls int) {
	var quietSince time.Time
	for deadline := time.Now().Add(rest.Limit); ; c.Sleep(rest.Interval) {
		c.CheckRunning()
		activity, now := rest.Activity(), time.Now()
		if polls == 0 {
			quietSince = now
		}
		polls++
		if activity == nil && now.Sub(quietSince) >= rest.Quiet() {
			if activity = rest.Confirm(); activity == nil {
				return polls
			}
		}
		if activity != nil {
			bench.Require(now.Before(deadline), bench.ErrCluster, "not at rest after %v: %w", rest.Limit, activity)
			polls = 0
		}
	}
}

// AwaitRest waits until the cluster is balanced, and its shard map has not changed for a time.
func (c *Cluster) AwaitRest(quiet time.Duration) {
	index := c.MapIndex()
	c.AwaitRestBy(Rest{
		Interval: min(max(quiet, paceInterval), time.Second),
		Limit:    DrainTimeout,
		Activity: func() error {
			before := index
			if index = c.MapIndex(); index != before {
				return errors.New("the shard map still changes")
			}
			return nil
		},
		Quiet:   func() time.Duration { return quiet },
		Confirm: c.Balanced,
	})
}

// statuses returns the status of each node, and waits for one that is busy.
func (c *Cluster) statuses() []api.Status {
	return bench.Map(c.Nodes(), func(n *Node) (status api.Status) {
		c.Await("the status of "+n.Name, func() (err error) {
			status, err = Get[api.Status](c, n, "status")
			return err
		})
		return status
	})
}

// MapIndex returns the highest map index among the nodes.
func (c *Cluster) MapIndex() (index uint64) {
	for _, status := range c.statuses() {
		if status.Cluster != nil {
			index = max(index, status.Cluster.MapIndex)
		}
	}
	return index
}

// Held returns the blocks in each node's index.
func (c *Cluster) Held() []float64 {
	return bench.Map(c.statuses(), func(s api.Status) float64 { return float64(s.Index.Held.Total()) })
}

// AwaitHeld waits until the nodes hold every replica of the engines' blocks, and returns the blocks of each node.
// With orMore they may hold others too, such as those of a former owner.
func (c *Cluster) AwaitHeld(limit time.Duration, blocks int, orMore bool) (each []float64) {
	c.AwaitFor(limit, "all replicas", func() error {
		each = c.Held()
		if held, want := report.Sum(each), float64(blocks*c.ReplicasPerBlock()); held < want || held > want && !orMore {
			return fmt.Errorf("%w: the nodes hold %.0f blocks, expected %.0f", bench.ErrWrongAnswers, held, want)
		}
		return nil
	})
	return each
}

// Even returns nil if the cluster is balanced, and no node holds more than a multiple of the mean.
func (c *Cluster) Even(most float64) error {
	if each := c.Held(); report.MostOverMean(each) > most {
		return fmt.Errorf("the nodes hold %.0f blocks", each)
	}
	return c.Balanced()
}

// AwaitQuiet waits until the nodes use less than some cores for a window. Unlike a request, reading their clocks costs
// them nothing. It gives up silently after limit, since they may never be quiet.
func (c *Cluster) AwaitQuiet(cores float64, window, limit time.Duration) {
	for range limit / window {
		if c.Idle(window).Cores() < cores {
			return
		}
	}
}

// CheckRead removes the workers from unread whose stream has reached that sequence number, and returns an error while
// some are left. A stream's counters would not do, because they restart when it moves to another node.
// It fails if a node lists a worker that does not exist.
func (c *Cluster) CheckRead(unread map[api.ID]uint64, exists func(api.ID) bool) error {
	type worker struct { // a part of api.Worker, which is slow to decode
		Instance  api.ID `json:"instance_id"`
		Listeners map[string]struct{ Sequence *uint64 }
	}
	for _, n := range c.Nodes() {
		listed, err := Get[[]worker](c, n, "workers")
		for _, w := range listed {
			bench.Require(exists(w.Instance), bench.ErrWrongAnswers, "/workers lists %q, which was never registered", w.Instance)
			if got := w.Listeners["0"].Sequence; got != nil && *got == unread[w.Instance] {
				delete(unread, w.Instance)
			}
		}
		if err != nil || len(unread) == 0 {
			return err
		}
	}
	return fmt.Errorf("the latest batch of %d workers is unread", len(unread))
}
