package node

import (
	"cmp"
	"fmt"
	"log/slog"
	"strconv"
	"strings"

	"github.com/kvcluster/kvcluster/cluster/node/resources"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/tree"
)

// openIndex opens the index. onRejected, if not nil, is called for every frame that the
// index rejects.
func openIndex(c Config, logger *slog.Logger, onRejected indexer.FaultHandler) (indexer.Index, error) {
	idx, err := newIndex(c, func(h indexer.Header, err error) {
		logger.Error("frame rejected; the replica is out of sync until it is resynced", "group", h.Group, "partition", h.Partition, "slot", h.Slot, "batch", indexer.LastBatch(h.Sequence), "error", err)
		if onRejected != nil {
			onRejected(h, err)
		}
	})
	if err == nil && c.WrapIndex != nil {
		idx = c.WrapIndex(idx)
	}
	return idx, err
}

func newIndex(c Config, onFault indexer.FaultHandler) (indexer.Index, error) {
	cfg := c.Index
	cpus, err := parseCPUs(cfg.CPUs)
	if err != nil {
		return nil, err
	}
	return tree.Open(tree.Config{
		Lanes: cfg.Lanes, CPUs: cpus, Pin: cfg.NUMANode >= 0 || cfg.CPUs == autoCPUs, NUMANode: cfg.NUMANode,
		MemoryLimit: cfg.MemoryLimit, ExpectedBytes: cmp.Or(cfg.MemoryLimit, resources.Budget()), OnFault: onFault,
		OmitEngines: c.Cluster == nil, // a standalone node has no failover, resync or snapshot
	})
}

// autoCPUs lets the index choose among the cores of the affinity mask, which a pod cannot know beforehand.
const autoCPUs = "auto"

// parseCPUs reads a list of cores as taskset writes it: 2-5,8.
func parseCPUs(s string) ([]int, error) {
	if s == autoCPUs {
		return nil, nil
	}
	var out []int
	for _, part := range strings.Split(s, ",") {
		part = strings.TrimSpace(part)
		if part == "" {
			continue
		}
		first, last, ranged := strings.Cut(part, "-")
		if !ranged {
			last = first
		}
		a, errA := strconv.Atoi(first)
		b, errB := strconv.Atoi(last)
		if errA != nil || errB != nil || a < 0 || b < a || b >= 1<<16 {
			return nil, fmt.Errorf("cores %q: %q is not a core or a range such as 2-5", s, part)
		}
		for c := a; c <= b; c++ {
			out = append(out, c)
		}
	}
	return out, nil
}
