package node

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"github.com/kvcluster/kvcluster/cluster/disk"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/server"
)

// ledgerFile in the data directory holds Router.DeploymentLedger.
const ledgerFile = "deployments"

// startLedger runs keepLedger. Its stop gives up on the last write if the disk hangs.
func (b *clusterBackend) startLedger(r *server.Router, dir string, logger *slog.Logger) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		b.keepLedger(ctx, r, dir, logger)
	}()
	return func() {
		cancel()
		select {
		case <-ended:
		case <-time.After(api.ReportInterval):
		}
	}
}

// keepLedger restores the ledger of Dynamo's deployments, and then stores it and sends it to the other nodes until ctx ends.
func (b *clusterBackend) keepLedger(ctx context.Context, r *server.Router, dir string, logger *slog.Logger) {
	path := filepath.Join(dir, ledgerFile)
	stored, err := os.ReadFile(path)
	if err == nil {
		err = r.AcceptReport(stored)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		logger.Warn("cannot read which of Dynamo's deployments depend on query servers; their next reports restore it", "file", path, "error", err)
	}
	failing := false
	for ctx.Err() == nil {
		select {
		case <-ctx.Done():
		case <-time.After(api.ReportInterval):
		}
		ledger := r.DeploymentLedger()
		if ledger == nil {
			continue
		}
		b.RelayReport(ledger, false)
		if bytes.Equal(ledger, stored) {
			continue
		}
		err := disk.ReplaceFile(path, ledger)
		if err == nil {
			stored = ledger
		} else if !failing {
			logger.Warn("cannot store which of Dynamo's deployments depend on query servers", "file", path, "error", err)
		}
		failing = err != nil
	}
}
