package node

import (
	"fmt"
	"log/slog"
	"math"
	"syscall"

	"github.com/kvcluster/kvcluster/transport/zmq"
)

const (
	// minReserved is the least number of descriptors for the data directory, other nodes and HTTP clients. They
	// get a quarter of the limit if that is more.
	minReserved = 128
	// minSockets is the least zmq.Config.MaxSockets.
	minSockets = 16
	// ampleStreams is the fleet that one node should be able to ingest, as it must after failovers.
	ampleStreams = 2000
)

// reserveDescriptors fits the engine sockets into the limit on open files, which Go has raised to the hard limit.
func reserveDescriptors(cfg *zmq.Config, logger *slog.Logger) error {
	var limit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
		return fmt.Errorf("read the limit on open files: %w", err)
	}
	return divideDescriptors(limit.Cur, cfg, logger)
}

func divideDescriptors(limit uint64, cfg *zmq.Config, logger *slog.Logger) error {
	const remedy = "raise it with ulimit -n 65536 or LimitNOFILE=65536"
	if least := uint64(minReserved + minSockets); limit < least {
		return fmt.Errorf("the limit on open files is %d, but a node needs at least %d; %s", limit, least, remedy)
	}
	cfg.MaxSockets = int(min(limit-max(minReserved, limit/4), math.MaxUint16))
	cfg.ReplaySockets = cfg.MaxSockets / 8
	if streams := cfg.MaxSockets - cfg.ReplaySockets; streams < ampleStreams {
		logger.Warn("the limit on open files restricts the streams that this node can ingest; "+remedy, "limit", limit, "streams", streams)
	}
	return nil
}
