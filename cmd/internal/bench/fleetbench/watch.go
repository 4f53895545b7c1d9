package fleetbench

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/harness"
	"github.com/kvcluster/kvcluster/router/api"
)

const (
	pollInterval = 500 * time.Millisecond
	// shardsPolls is the number of polls for each request of /shards, for which all nodes count their blocks.
	shardsPolls = 4
	pollTimeout = 5 * time.Second
	// toleratedMarks is the share of marked responses that a busy machine may cause in a cluster at rest.
	toleratedMarks = 0.1
	// evenRatio bounds the fullest node over the emptiest in an even cluster.
	evenRatio = 1.3
	// stripeFrom is the default of --stripe-from. A node cannot spread fewer blocks.
	stripeFrom = 50_000
)

// watch follows a cluster through one phase. It polls only routes whose responses do not grow with the fleet.
type watch struct {
	*fleetRun
	polls    int
	lastPoll time.Time
	members  []api.Member
	// streams and layout describe the assignments and the shard map, as last seen.
	streams, layout string
	unsettled       string // how that shard map differs from a settled one
}

// poll asks the next node, and describes what still changes; "" = nothing.
func (w *watch) poll(ctx context.Context) string {
	ctx, cancel := context.WithTimeout(ctx, pollTimeout)
	defer cancel()
	healthy, now := w.cluster.nodes(), time.Now()
	observer := healthy[w.polls%len(healthy)]
	marked := markedShare(w.queries.between(w.lastPoll, now))
	w.lastPoll = now
	w.polls++
	if marked > 0 && !w.loading {
		w.blames.checkMarks(ctx, observer, w.queries.system, healthy)
	}
	activity := []string{w.pollMembers(ctx, observer), w.pollShards(ctx, healthy)}
	if marked > toleratedMarks {
		activity = append(activity, fmt.Sprintf("%.0f %% of the responses are marked", 100*marked))
	}
	return cmp.Or(activity...)
}

func (w *watch) pollMembers(ctx context.Context, observer *harness.Node) string {
	var members []api.Member
	if err := observer.HTTP.Get(ctx, "/members", nil, &members); err != nil {
		return err.Error()
	}
	w.members = members
	w.blames.checkMembers(observer, members, w.cluster.nodes())
	before := w.streams
	w.streams = ""
	for _, m := range members {
		w.streams += fmt.Sprintf(" %s:%d", m.Name, m.Sources)
	}
	live := w.liveMembers()
	switch {
	case len(live) < len(w.cluster.nodes()):
		return observer.Name + " does not see all nodes as active"
	case w.stranded():
		return "a node that has ended has streams:" + w.streams
	case before != "" && w.streams != before:
		return "streams move:" + w.streams
	}
	return ""
}

func (w *watch) pollShards(ctx context.Context, healthy []*harness.Node) string {
	if w.polls%shardsPolls != 1 && w.layout != "" {
		return w.unsettled
	}
	var shards api.Shards
	if err := healthy[0].HTTP.Get(ctx, "/shards", nil, &shards); err != nil {
		return err.Error()
	}
	before := w.layout
	w.layout = layoutOf(shards)
	w.unsettled = ""
	switch {
	case len(shards.Changes) > 0:
		w.unsettled = fmt.Sprintf("%d shard map changes are in progress", len(shards.Changes))
	case len(healthy) >= len(w.members): // the replicas of a dead node are rebuilt only after --grace
		w.unsettled = rig.Unbalanced(shards, len(healthy), fleetReplicas)
	}
	if before != "" && w.layout != before {
		return "replicas move"
	}
	return w.unsettled
}

func layoutOf(shards api.Shards) string {
	var b []byte
	for _, p := range shards.Partitions {
		for _, o := range p.Owners {
			b = fmt.Append(b, p.Partition, o.Name, o.Stripes)
		}
	}
	return string(b)
}

func (w *watch) isHealthy(m api.Member) bool {
	return slices.ContainsFunc(w.cluster.nodes(), func(n *harness.Node) bool { return n.Name == m.Name })
}

// liveMembers returns the healthy nodes that the cluster has admitted and takes for alive.
func (w *watch) liveMembers() []api.Member {
	return slices.DeleteFunc(slices.Clone(w.members), func(m api.Member) bool {
		return !w.isHealthy(m) || !m.Alive || m.Phase == "joining"
	})
}

// stranded reports whether a node that has ended still has streams.
func (w *watch) stranded() bool {
	return slices.ContainsFunc(w.members, func(m api.Member) bool { return m.Sources > 0 && !w.isHealthy(m) })
}

// even reports whether the leader has no reason to move streams or replicas.
func (w *watch) even() bool {
	const spareStreams = 2 // so that a tiny fleet can be even
	var streams, blocks []float64
	for _, m := range w.liveMembers() {
		streams = append(streams, float64(m.Sources))
		blocks = append(blocks, float64(m.Blocks))
	}
	if len(streams) == 0 || slices.Max(streams) > evenRatio*slices.Min(streams)+spareStreams {
		return false
	}
	movesReplicas := len(blocks) == len(w.members) && slices.Max(blocks) >= stripeFrom
	return !movesReplicas || slices.Max(blocks) <= evenRatio*slices.Min(blocks)
}
