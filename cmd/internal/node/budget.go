package node

import (
	"cmp"
	"log/slog"

	"github.com/kvcluster/kvcluster/cmd/internal/node/resources"
)

// largestBuffer is the default size of the buffers that applyBudget scales down.
const largestBuffer = 256 << 20

// applyBudget sets the memory budget of the process. Buffers draw on it like blocks do, so it limits each kind to
// an eighth: a burst would otherwise displace most blocks of a small node.
func applyBudget(cfg *Config, logger *slog.Logger) {
	resources.SetBudget(cfg.MemoryBudget)
	budget := resources.Budget()
	if max(cfg.MemoryBudget, cfg.Index.MemoryLimit) > budget {
		logger.Warn("--memory-budget or --memory-limit exceeds the memory that the process may use, which applies instead",
			"memory_budget", cfg.MemoryBudget, "memory_limit", cfg.Index.MemoryLimit, "available", budget)
	}
	cfg.Ingest.Process, cfg.Ingest.IndexLimit = new(resources.Process), cfg.Index.MemoryLimit
	buffer := int64(budget / 8)
	cfg.ZMQ.ReceiveBytes = cmp.Or(cfg.ZMQ.ReceiveBytes, min(largestBuffer, buffer))
	cfg.Ingest.LoopBufferBytes = cmp.Or(cfg.Ingest.LoopBufferBytes, min(largestBuffer, buffer/int64(max(1, cfg.Ingest.Loops))))
}
