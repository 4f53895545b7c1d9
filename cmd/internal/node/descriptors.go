package node

import (
	"fmt"
	"log/slog"
	"syscall"
)

const (
	// reservedDescriptors are for the data directory, other nodes and HTTP clients.
	reservedDescriptors = 128
	// streamDescriptors is what a stream needs at most: its subscription and one replay.
	streamDescriptors = 2
	// ampleStreams is the fleet that one node should be able to ingest, as it must after failovers.
	ampleStreams = 2000
)

// checkDescriptors checks the limit on open files, which Go has raised to the hard limit.
func checkDescriptors(logger *slog.Logger) error {
	var limit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
		return fmt.Errorf("read the limit on open files: %w", err)
	}
	return checkDescriptorLimit(limit.Cur, logger)
}

func checkDescriptorLimit(limit uint64, logger *slog.Logger) error {
	const remedy = "raise it with ulimit -n 65536 or LimitNOFILE=65536"
	if least := uint64(reservedDescriptors + streamDescriptors); limit < least {
		return fmt.Errorf("the limit on open files is %d, but a node needs at least %d; %s", limit, least, remedy)
	}
	if streams := (limit - reservedDescriptors) / streamDescriptors; streams < ampleStreams {
		logger.Warn("the limit on open files restricts the streams that this node can ingest; "+remedy, "limit", limit, "streams", streams)
	}
	return nil
}
