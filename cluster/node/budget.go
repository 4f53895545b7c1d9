package node

import (
	"cmp"
	"log/slog"

	"github.com/kvcluster/kvcluster/cluster/node/resources"
	"github.com/kvcluster/kvcluster/router/quota"
)

// loopBufferBytes is ingest's default for the batches that wait in one loop during replays.
const loopBufferBytes = 256 << 20

// applyBudget sets the memory budget of the process. It limits waiting batches to an eighth of it, because a burst
// would otherwise displace most blocks of a small node.
func applyBudget(cfg *Config, logger *slog.Logger) {
	resources.SetBudget(cfg.MemoryBudget)
	if cfg.Cluster != nil && resources.ShareWithFiles(cfg.Cluster.Data) && cfg.MemoryBudget == 0 {
		logger.Info("the data directory is on tmpfs or ramfs, so half of the memory is kept for snapshots; --memory-budget overrides that", "budget", resources.Budget())
	}
	budget := resources.Budget()
	if max(cfg.MemoryBudget, cfg.Index.MemoryLimit) > budget {
		logger.Warn("--memory-budget or --memory-limit exceeds the memory that the process may use, which applies instead",
			"memory_budget", cfg.MemoryBudget, "memory_limit", cfg.Index.MemoryLimit, "available", budget)
	}
	cfg.Ingest.Process, cfg.Ingest.IndexLimit = new(resources.Process), cfg.Index.MemoryLimit
	cfg.Router.Memory = quota.Temporary
	cfg.Ingest.LoopBufferBytes = cmp.Or(cfg.Ingest.LoopBufferBytes, min(loopBufferBytes, int64(budget/8)/int64(max(1, cfg.Ingest.Loops))))
}
