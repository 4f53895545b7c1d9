package overflow

import (
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/bench/pacedfleet"
)

// The formula of docs/scaling.md.
const (
	replicaBytes, streamBytes = 20, 17 // per block
	nodeBytes, workerBytes    = 100 * mib, mib / 10
	limitFactor               = 1.5
	maxSizingError            = 0.2
)

// nodeMemory predicts the RSS of one node.
func nodeMemory(fleet pacedfleet.Config, nodes int) float64 {
	blocks := fleet.Workers * (fleet.Capacity + fleet.HostCapacity)
	return float64(blocks*(replicas*replicaBytes+streamBytes)/nodes + nodeBytes + fleet.Workers*workerBytes)
}

// sized gives a cluster the budget of the formula, compares its memory with the prediction, and kills a node.
// hostTier is the size of the workers' host tier over that of their device.
func (t *trial) sized(nodes, hostTier int) error {
	fleet := t.shape(t.Blocks / max(1, hostTier))
	fleet.HostCapacity = hostTier * fleet.Capacity
	t.Budget = int(limitFactor*nodeMemory(fleet, nodes-1)) / mib * mib
	t.NodeFlags = append([]string{fmt.Sprint("--grace=", grace)}, t.NodeFlags...)
	if err := t.loadFleet(nodes, fleet); err != nil {
		return err
	}
	l := traffic{blocks: float64(t.Blocks) / (10 * time.Minute).Seconds(), queries: 10}
	_, err := t.play(l, after(2*grace))
	if err := errors.Join(err, t.awaitBalance(), t.findExact()); err != nil {
		return err
	}
	rss, predicted := 0.0, nodeMemory(fleet, nodes)
	for _, n := range t.serving() {
		rss += n.Memory("VmRSS") / float64(nodes)
	}
	t.find("formula", math.Abs(predicted/rss-1) <= maxSizingError, "%.0f MiB per node are predicted, and %.0f MiB are used", predicted/mib, rss/mib)
	before, err := t.dropped()
	if err := errors.Join(err, t.kill(1)); err != nil {
		return err
	}
	if _, err := t.play(l, after(grace)); err != nil {
		return err
	}
	if err := t.serving()[0].HTTP.Delete(t.ctx, "/members/n2", nil); err != nil {
		return err
	}
	if err := errors.Join(t.awaitBalance(), t.findExact()); err != nil {
		return err
	}
	now, err := t.dropped()
	t.find("dropped", before+now == 0, "%.0f blocks before the kill, and %.0f until the others had two replicas", before, now)
	return err
}
