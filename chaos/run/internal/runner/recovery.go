package runner

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/prometheus/common/expfmt"
	prommodel "github.com/prometheus/common/model"

	"github.com/kvcluster/kvcluster/chaos/run/internal/check"
	"github.com/kvcluster/kvcluster/transport"
)

const pollEvery = 200 * time.Millisecond

// SuspendRegistrations stops changing the spare workers until the end of the next AwaitRecovery.
func (t *traffic) SuspendRegistrations() { t.settling.Store(true) }

// AwaitRecovery records a fault that has ended. It waits until the cluster has been whole and
// exact for check.Calm, then samples registrations and resource usage.
func (t *traffic) AwaitRecovery(ctx context.Context, f check.Fault) error {
	t.settling.Store(true)
	defer t.settling.Store(false)
	recovering, cancel := context.WithTimeout(ctx, check.ReturnLimit)
	defer cancel()
	within := check.RecoveryLimit
	if f.Effect == check.MemoryFull {
		within = check.RefillLimit
	}
	limit := time.AfterFunc(within, cancel)
	defer limit.Stop()
	var usage check.Usage
	err := pollUntilDone(recovering, func() (err error) {
		if err = t.noQuarantine(); err != nil { // the status shows none while that member is also stuck
			limit.Reset(within)
			return err
		}
		if err = t.calm(f.End); err == nil {
			usage, err = t.audit(recovering)
		}
		return err
	})
	if err != nil {
		err = fmt.Errorf("no recovery within %v: %w", within, err)
		f.Error = cmp.Or(f.Error, err.Error())
	}
	f.Settled = t.Now()
	// Resources may be released later than scores recover. The live heap is that of the latest collection,
	// which an idle Go process runs every two minutes.
	for end := time.Now().Add(2*time.Minute + check.Calm); err == nil && ctx.Err() == nil && time.Now().Before(end) && len(check.Leaks(t.h, usage)) > 0; {
		transport.Sleep(ctx, time.Second)
		if later, err := t.audit(ctx); err == nil {
			usage = later
		}
	}
	t.record(func() {
		t.h.Faults = append(t.h.Faults, f)
		usage.AfterFaults = len(t.h.Faults)
		t.h.Usage = append(t.h.Usage, usage)
	})
	return err
}

// noQuarantine fails if a recent status shows a quarantine.
func (t *traffic) noQuarantine() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, s := range slices.Backward(t.h.Statuses) {
		if s.At < t.Now()-check.Calm {
			break
		}
		if s.Quarantine() {
			return errors.New("a member is quarantined")
		}
	}
	return nil
}

// AwaitRecoveryBeside waits until all nodes but a slow one have been exact for check.Calm. Their responses count from
// notBefore after the fault began.
func (t *traffic) AwaitRecoveryBeside(ctx context.Context, slow string, began, notBefore time.Duration) error {
	for wait := began + notBefore + check.Calm - t.Now(); ; wait = pollEvery {
		if err := transport.Sleep(ctx, wait); err != nil {
			return err
		}
		t.mu.Lock()
		from := t.Now() - check.Calm
		_, err := t.exactSince(from, slow)
		limit := t.h.SlowLimit(slow, began)
		t.mu.Unlock()
		switch {
		case err == nil:
			return nil
		case from >= began+limit:
			return fmt.Errorf("%s still affects the others after %v: %w", slow, limit.Round(time.Second), err)
		}
	}
}

// exactSince checks the responses of all nodes but one, and returns the nodes that were ready. The caller holds t.mu.
func (t *traffic) exactSince(from time.Duration, except string) (responded map[string]bool, err error) {
	responded = map[string]bool{}
	for _, r := range slices.Backward(t.h.Responses) {
		if r.Done < from {
			break
		}
		if responded[r.Node] = r.Ready; r.Node != except && !t.truth.Exact(&r) {
			return nil, fmt.Errorf("%s is not exact for prompt %d: scores %v %s%s", r.Node, r.Prompt, r.Scores, r.Mark, r.Error)
		}
	}
	return responded, nil
}

// pollUntilDone calls try until it succeeds. When ctx ends, it returns the last error that ctx did not cause.
func pollUntilDone(ctx context.Context, try func() error) error {
	for last := error(nil); ; transport.Sleep(ctx, pollEvery) {
		err := try()
		switch {
		case err == nil:
			return nil
		case ctx.Err() == nil:
			last = err
		case last != nil:
			return last
		default:
			return err
		}
	}
}

// calm returns why the cluster was not whole and exact during the last check.Calm, which must
// lie after a given time.
func (t *traffic) calm(after time.Duration) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	from := t.Now() - check.Calm
	if from < after {
		return errors.New("the fault has just ended")
	}
	whole := map[string]bool{}
	for _, s := range slices.Backward(t.h.Statuses) {
		if s.At < from {
			break
		}
		if whole[s.Node] = s.Whole; !s.Whole {
			return fmt.Errorf("%s is not ready or not fully replicated; its problems are %q", s.Node, s.Problems)
		}
	}
	responded, err := t.exactSince(from, "")
	if err != nil {
		return err
	}
	for _, n := range t.members {
		if !responded[n.Name] || !whole[n.Name] {
			return fmt.Errorf("%s is not ready or does not respond", n.Name)
		}
	}
	return nil
}

// audit lists the workers at every node and returns the nodes' resource usage.
func (t *traffic) audit(ctx context.Context) (u check.Usage, err error) {
	for _, n := range t.running() {
		if err := t.list(ctx, n, true); err != nil {
			return u, err
		}
		used, err := readUsage(ctx, n)
		if err != nil {
			return u, fmt.Errorf("read the metrics of %s: %w", n.Name, err)
		}
		u.Nodes = append(u.Nodes, used)
	}
	return u, nil
}

func readUsage(ctx context.Context, n *target) (check.NodeUsage, error) {
	u := check.NodeUsage{Node: n.Name}
	var text []byte
	if err := n.client.Get(ctx, "/metrics", nil, &text); err != nil {
		return u, err
	}
	parser := expfmt.NewTextParser(prommodel.UTF8Validation)
	families, err := parser.TextToMetricFamilies(bytes.NewReader(text))
	if err != nil {
		return u, err
	}
	var resident, heap, released, goal, percent float64
	for name, sum := range map[string]*float64{
		"process_resident_memory_bytes": &resident, "go_memstats_heap_sys_bytes": &heap, "go_memstats_heap_released_bytes": &released,
		"go_memstats_next_gc_bytes": &goal, "go_gc_gogc_percent": &percent, "process_open_fds": &u.Descriptors,
		"go_goroutines": &u.Goroutines, "kvcluster_index_held_blocks": &u.Blocks,
	} {
		if families[name] == nil {
			return u, fmt.Errorf("%s is missing", name)
		}
		for _, m := range families[name].GetMetric() {
			*sum += m.GetGauge().GetValue()
		}
	}
	// The heap grows to several times its live size between collections, which would hide a leak.
	u.Memory = resident - (heap - released) + goal/(1+percent/100)
	return u, nil
}
