package runner

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/transport"
)

const (
	// budgetDelay is the time in which a node reads a new limit, drops blocks and reports that.
	budgetDelay = 2500 * time.Millisecond
	// lowestBudget is less than the blocks of any node take.
	lowestBudget = 1 << 10
)

// lowerBudget lowers a node's memory limit until blocks are dropped, and then lifts it. The caches are small, so that
// takes a limit far below the process's size. The first step goes all the way: at a limit in between, the leader would
// move the blocks to other nodes, and leave nothing to drop.
func lowerBudget(t *trial) error {
	n := t.target(t.pick(1, t.where(func(m api.Member) bool { return m.Sources > 0 }))...)[0]
	status, err := get[api.Status](t.ctx, n, "/status")
	if err != nil {
		return err
	}
	// A node drops blocks only while they take over an eighth of its budget.
	budget := liveBytes(status.Index) * (1 + t.rng.IntN(6))
	before, err := t.droppedBlocks()
	dropped := before
	for err == nil && budget > lowestBudget {
		if err = errors.Join(n.cgroup.SetMemory(budget), transport.Sleep(t.ctx, budgetDelay)); err == nil {
			dropped, err = t.droppedBlocks()
		}
		if dropped != before {
			break
		}
		budget /= 4 + t.rng.IntN(12)
	}
	if err == nil && dropped > before {
		t.observed("a budget of %d KiB dropped %.0f blocks", budget>>10, dropped-before)
		err = t.hold(t.between(0, 8*time.Second), t.nodes)
	}
	return errors.Join(err, n.cgroup.SetMemory(0), transport.Sleep(t.ctx, budgetDelay), n.Failure())
}

// liveBytes leaves out the memory that an index frees without dropping blocks.
func liveBytes(index api.Index) (sum int) {
	for _, bytes := range index.Bytes {
		sum += int(bytes)
	}
	return sum - int(index.Limbo)
}

// droppedBlocks returns the sum over all nodes, because ingest nodes drop blocks for a full owner.
func (t *trial) droppedBlocks() (sum float64, err error) {
	const metric = "kvcluster_ingest_shed_blocks_total"
	for _, n := range t.nodes {
		text, err := get[[]byte](t.ctx, n, "/metrics")
		if err != nil {
			return 0, err
		}
		var blocks float64
		_, value, _ := strings.Cut(string(text), "\n"+metric+" ")
		if _, err := fmt.Sscan(value, &blocks); err != nil {
			return 0, fmt.Errorf("read %s of %s: %w", metric, n.name, err)
		}
		sum += blocks
	}
	return sum, nil
}
