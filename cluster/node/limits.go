package node

import (
	"cmp"
	"fmt"
	"log/slog"
	"math"
	"syscall"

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

const (
	// minReserved is the least number of descriptors for the data directory, other nodes and HTTP clients. They
	// get a quarter of the limit if that is more.
	minReserved = 128
	// minSockets is the least zmq.Config.MaxSockets.
	minSockets = 16
	// ampleStreams is the fleet that one node should be able to ingest, as it must after failovers.
	ampleStreams = 2000
)

// reserveDescriptors fits the engine sockets and HTTP connections into the limit on open files, which Go has raised to the hard limit.
func reserveDescriptors(cfg *Config, logger *slog.Logger) error {
	var limit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
		return fmt.Errorf("read the limit on open files: %w", err)
	}
	return divideDescriptors(limit.Cur, cfg, logger)
}

func divideDescriptors(limit uint64, cfg *Config, logger *slog.Logger) error {
	const remedy = "raise it with ulimit -n 65536 or LimitNOFILE=65536"
	if least := uint64(minReserved + minSockets); limit < least {
		return fmt.Errorf("the limit on open files is %d, but a node needs at least %d; %s", limit, least, remedy)
	}
	sockets := min(limit-max(minReserved, limit/4), math.MaxUint16)
	cfg.ZMQ.MaxSockets, cfg.ZMQ.ReplaySockets = int(sockets), int(sockets/8)
	reserved := int(min(limit-sockets, math.MaxInt32))
	cfg.Router.MaxConnections = reserved - max(minReserved/2, reserved/8) // the rest is for files and other nodes
	if streams := cfg.ZMQ.MaxSockets - cfg.ZMQ.ReplaySockets; streams < ampleStreams {
		logger.Warn("the limit on open files restricts the streams that this node can ingest; "+remedy, "limit", limit, "streams", streams)
	}
	return nil
}
