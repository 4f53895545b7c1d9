package fleetbench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/kvcluster/kvcluster/chaos/bench/driver"
	"github.com/kvcluster/kvcluster/chaos/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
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
	unsettled       error // how that shard map differs from a settled one
}

// poll asks the next node, and describes what still changes.
func (w *watch) poll() error {
	ctx, cancel := context.WithTimeout(w, pollTimeout)
	defer cancel()
	healthy, now := w.Nodes(), time.Now()
	observer := healthy[w.polls%len(healthy)]
	marked := w.queries.Between(w.lastPoll, now).MarkedShare()
	w.lastPoll = now
	w.polls++
	if marked > 0 && !w.loading {
		w.blames.checkMarks(ctx, observer, w.queries.system, healthy)
	}
	activity := []error{w.pollMembers(ctx, observer), w.pollShards(ctx, healthy)}
	if marked > toleratedMarks {
		activity = append(activity, fmt.Errorf("%.0f %% of the responses are marked", 100*marked))
	}
	return cmp.Or(activity...)
}

func (w *watch) pollMembers(ctx context.Context, observer *driver.Node) error {
	members, err := driver.Get[[]api.Member](ctx, observer, "members")
	if err != nil {
		return err
	}
	w.members = members
	w.blames.checkMembers(observer, members, w.Nodes())
	before := w.streams
	w.streams = ""
	for _, m := range members {
		w.streams += fmt.Sprintf(" %s:%d", m.Name, m.Sources)
	}
	live := w.liveMembers()
	switch {
	case len(live) < len(w.Nodes()):
		return fmt.Errorf("%s does not see all nodes as active", observer.Name)
	case w.stranded():
		return errors.New("a node that has ended has streams:" + w.streams)
	case before != "" && w.streams != before:
		return errors.New("streams move:" + w.streams)
	}
	return nil
}

func (w *watch) pollShards(ctx context.Context, healthy []*driver.Node) error {
	if w.polls%shardsPolls != 1 && w.layout != "" {
		return w.unsettled
	}
	shards, err := driver.Get[api.Shards](ctx, healthy[0], "shards")
	if err != nil {
		return err
	}
	before := w.layout
	w.layout = layoutOf(shards)
	w.unsettled = nil
	switch {
	case len(shards.Changes) > 0:
		w.unsettled = fmt.Errorf("%d shard map changes are in progress", len(shards.Changes))
	case len(healthy) >= len(w.members): // the replicas of a dead node are rebuilt only after --grace
		if what := rig.Unbalanced(shards, len(healthy), w.Replicas); what != "" {
			w.unsettled = errors.New(what)
		}
	}
	if before != "" && w.layout != before {
		return errors.New("replicas move")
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

func (w *watch) isHealthy(m api.Member) bool { return nodeNamed(w.Nodes(), m.Name) != nil }

// nodeNamed returns the node with the given name, or nil.
func nodeNamed(nodes []*driver.Node, name string) *driver.Node {
	if i := slices.IndexFunc(nodes, func(n *driver.Node) bool { return n.Name == name }); i >= 0 {
		return nodes[i]
	}
	return nil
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

// window returns how long nothing must change.
func (w *watch) window() time.Duration {
	const unevenWindow = 15 * time.Second // the leader acts after about 10 s of imbalance
	if w.even() {
		return w.cfg.Window
	}
	return max(w.cfg.Window, unevenWindow)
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

// blames collects what the cluster has said against healthy nodes.
type blames struct {
	// aliveFor has api.Member.Since once an observer has seen a process alive. A starting node may count as dead before.
	aliveFor map[observation]uint64
	found    map[string]string // the first text for each node and kind
}

type observation struct{ observer, subject *driver.Node }

func newBlames() *blames {
	return &blames{aliveFor: map[observation]uint64{}, found: map[string]string{}}
}

func (b *blames) add(node, kind, text string) {
	if key := node + " " + kind; b.found[key] == "" {
		b.found[key] = fmt.Sprintf("%s is blamed as %s: %s", node, kind, text)
	}
}

// take returns the blames since the last call.
func (b *blames) take() []string {
	defer clear(b.found)
	return slices.Sorted(maps.Values(b.found))
}

// checkMembers notes the healthy nodes that an observer takes for dead, stuck or quarantined.
func (b *blames) checkMembers(observer *driver.Node, members []api.Member, healthy []*driver.Node) {
	for _, m := range members {
		key := observation{observer, nodeNamed(healthy, m.Name)}
		if key.subject == nil {
			continue
		}
		before, seen := b.aliveFor[key]
		switch {
		case m.Quarantine.Cause != "":
			b.add(m.Name, "quarantined", m.Reason)
		case seen && m.Phase == "stuck":
			b.add(m.Name, "stuck", m.Reason)
		case seen && (!m.Alive || m.Since < before): // Since also shows a death between two polls
			b.add(m.Name, "dead", "in /members of "+observer.Name)
		}
		if m.Alive && m.Phase == "active" {
			b.aliveFor[key] = m.Since
		}
	}
}

// checkMarks asks why responses are marked, which compact scores do not say.
func (b *blames) checkMarks(ctx context.Context, observer *driver.Node, prompt []uint32, healthy []*driver.Node) {
	scores, err := observer.HTTP.Query(ctx, client.Query{Model: pacedfleet.Model, Tokens: prompt, TopK: 1})
	if err != nil { // the running queries count failures
		return
	}
	for _, missing := range scores.Missing {
		if api.IsBacklog(missing) {
			b.addIfNamed("behind", missing, healthy)
		}
	}
}

func (b *blames) checkProblems(problems []api.Problem, healthy []*driver.Node) {
	for _, p := range problems {
		b.addIfNamed(p.Kind, p.Text, healthy)
	}
}

func (b *blames) addIfNamed(kind, text string, healthy []*driver.Node) {
	words := strings.FieldsFunc(text, func(r rune) bool { return !unicode.IsLetter(r) && !unicode.IsDigit(r) })
	for _, n := range healthy {
		if slices.Contains(words, n.Name) {
			b.add(n.Name, kind, text)
		}
	}
}
