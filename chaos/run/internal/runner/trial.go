package runner

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/chaos/run/internal/check"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/transport"
)

const (
	// detectionLimit ends a fault that /status never names. The checker then reports it.
	detectionLimit = 25 * time.Second
	// namedFor keeps a problem visible to the traffic, which polls /status once per second.
	namedFor = 1500 * time.Millisecond
)

// trial is one fault in progress.
type trial struct {
	*cluster
	ctx     context.Context
	rng     *rand.Rand
	members []api.Member // before the fault
	leader  *node
	record  check.Fault
}

// inject runs one fault, undoes it and waits for recovery. An error means that the cluster
// is unfit for further faults.
func (c *cluster) inject(ctx context.Context, s step) (check.Fault, error) {
	k := kindNamed(s.Kind)
	t := &trial{cluster: c, ctx: ctx, rng: rand.New(rand.NewPCG(s.Seed, 0))}
	t.record = check.Fault{Kind: k.name, Effect: k.effect, Loss: k.loss, Problems: k.problems}
	err := t.survey()
	t.record.Start = c.traffic.Now()
	if err == nil {
		err = k.run(t)
	}
	t.record.End = c.traffic.Now()
	if err != nil {
		t.record.Error = err.Error()
	}
	return t.record, errors.Join(err, c.traffic.AwaitRecovery(ctx, t.record))
}

// survey reads the members and finds the leader.
func (t *trial) survey() error {
	return poll(t.ctx, 250*time.Millisecond, func() (err error) {
		if t.members, err = get[[]api.Member](t.ctx, t.nodes[0], "/members"); err != nil {
			return err
		}
		if moved := t.where(func(m api.Member) bool { return !strings.HasSuffix(m.Address, fmt.Sprint(":", linkPort)) }); len(moved) > 0 {
			return final{fmt.Errorf("%s does not use the default ports, so a cut of one port would miss it", moved[0].name)}
		}
		leaders := t.where(func(m api.Member) bool { return m.Role == "leader" })
		if len(leaders) != 1 {
			return fmt.Errorf("%s reports %d leaders", t.nodes[0].name, len(leaders))
		}
		t.leader = leaders[0]
		return nil
	})
}

// where returns the nodes that matched before the fault.
func (t *trial) where(match func(api.Member) bool) []*node {
	return slices.DeleteFunc(slices.Clone(t.nodes), func(n *node) bool {
		return !slices.ContainsFunc(t.members, func(m api.Member) bool { return m.Name == n.name && match(m) })
	})
}

// pick draws n of the candidates.
func (t *trial) pick(n int, candidates []*node) []*node {
	out := slices.Clone(candidates)
	t.rng.Shuffle(len(out), func(i, j int) { out[i], out[j] = out[j], out[i] })
	return out[:n]
}

// victims draws n targets. They include the leader in half of the faults.
func (t *trial) victims(n int) []*node {
	out := t.pick(n, t.except(t.leader))
	if t.rng.IntN(2) == 0 {
		out[0] = t.leader
	}
	return t.target(out...)
}

// target records nodes as targets and returns them.
func (t *trial) target(nodes ...*node) []*node {
	for _, n := range nodes {
		if !slices.Contains(t.record.Targets, n.name) {
			t.record.Targets = append(t.record.Targets, n.name)
		}
	}
	return nodes
}

// observed records evidence that the fault happened.
func (t *trial) observed(format string, args ...any) {
	if t.record.Evidence != "" {
		t.record.Evidence += "; "
	}
	t.record.Evidence += fmt.Sprintf(format, args...)
}

// between draws a duration.
func (t *trial) between(low, high time.Duration) time.Duration {
	return low + time.Duration(t.rng.Int64N(int64(high-low)))
}

// hold lets the fault last for at least minimum, and until one of witnesses names it in /status.
func (t *trial) hold(minimum time.Duration, witnesses []*node) error {
	began := time.Now()
	for i := 0; len(t.record.Problems) > 0 && time.Since(began) < detectionLimit && !t.namedAt(witnesses[i%len(witnesses)]); i++ {
		if err := transport.Sleep(t.ctx, 250*time.Millisecond); err != nil {
			return err
		}
	}
	return transport.Sleep(t.ctx, max(namedFor, minimum-time.Since(began))+t.between(0, time.Second))
}

func (t *trial) namedAt(n *node) bool {
	ctx, cancel := context.WithTimeout(t.ctx, 3*time.Second)
	defer cancel()
	status, err := get[api.Status](ctx, n, "/status")
	return err == nil && slices.ContainsFunc(status.Problems, func(p api.Problem) bool { return slices.Contains(t.record.Problems, p.Kind) })
}
