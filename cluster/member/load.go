package member

import (
	"context"
	"sync/atomic"

	"github.com/kvcluster/kvcluster/cluster/local"
	"github.com/kvcluster/kvcluster/cluster/stream"
	"github.com/kvcluster/kvcluster/indexer/budget"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// Congested reports whether this node's network has recently delivered events or frames late.
func (m *Member) Congested() bool { return m.pressureState.Congested() }

// AppendBacklogs appends the current backlogs of this node and of the other members, as far as they can affect a score.
func (m *Member) AppendBacklogs(dst []local.Backlog) []local.Backlog {
	return m.pressure.AppendBacklogs(dst)
}

// AppendCleared appends the uncommitted doubts of this node and of the other members.
func (m *Member) AppendCleared(dst []stream.Cleared) []stream.Cleared {
	return m.pressure.AppendCleared(dst)
}

// UncommittedDoubts returns the same doubts by worker, or nil.
func (m *Member) UncommittedDoubts() *catalog.Uncommitted { return m.pressure.UncommittedDoubts() }

// Delays reports whether a backlog of streams can include the events of one of the workers.
func (m *Member) Delays(b local.Backlog, workers []string) bool {
	return m.pressure.Delays(b, workers)
}

// SetUtilization sets the function that returns how busy this node's NIC or CPU is, from 0 to 1. The leader
// quarantines no member whose load the others could not take. The function must not block.
func (m *Member) SetUtilization(measure func() float64) { m.utilization.Store(&measure) }

// SetLoad sets the function that describes this node's load in its reports, in any encoding. It must not block.
func (m *Member) SetLoad(describe func() []byte) { m.load.Store(&describe) }

// Report asks a member for its memory and the result of its SetLoad function.
func (m *Member) Report(ctx context.Context, name string) (_ Memory, load []byte, _ error) {
	r, err := m.reporter.Fetch(ctx, name)
	return r.Memory, r.Load, err
}

// Memory is a node's use of its memory budget.
type Memory = budget.Usage

// measurement is a function that the caller may supply at any time.
type measurement[T any] struct{ atomic.Pointer[func() T] }

// read returns the function's result, or zero if there is no function yet.
func (m *measurement[T]) read() (result T) {
	if measure := m.Load(); measure != nil {
		result = (*measure)()
	}
	return result
}
