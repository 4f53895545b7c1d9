package node

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"github.com/klauspost/compress/s2"

	"github.com/kvcluster/kvcluster/cluster/disk"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/server"
)

// methodReport passes a router's report to another node. Its request is the JSON body, compressed
// with S2 because it shares a connection with frames and queries.
const methodReport = "node.report"

// finalRepeats are the delays after which a router's last report is sent again. They end before
// the other nodes would consider the router vanished.
var finalRepeats = []time.Duration{3 * time.Second, 9 * time.Second}

// RelayReport implements server.Cluster.
func (b *clusterBackend) RelayReport(body []byte, final bool) {
	if len(b.m.Node().View().Members) < 2 {
		return
	}
	req := s2.Encode(nil, body)
	notify := func() { b.m.Notify(methodReport, req) }
	notify()
	if final {
		for _, delay := range finalRepeats {
			time.AfterFunc(delay, notify)
		}
	}
}

// CutOff implements server.Cluster.
func (b *clusterBackend) CutOff() bool {
	held, _ := b.m.Search().Lease()
	self, _ := b.m.Node().View().Member(b.cfg.Name)
	return !held || self.Stuck != "" // no node relays to a stuck one
}

// methodMisses carries the samples and reports with which nodes measure misses.
const methodMisses = "node.misses"

// Keepers implements server.Cluster.
func (b *clusterBackend) Keepers() (self string, all []string) {
	view := b.m.Node().View()
	for _, x := range view.Members {
		if x.Stuck == "" && (x.Name == b.cfg.Name || b.m.Alive(x.Name)) {
			all = append(all, x.Name)
		}
	}
	return b.cfg.Name, all
}

// SendToKeeper implements server.Cluster.
func (b *clusterBackend) SendToKeeper(name string, body []byte) {
	b.m.NotifyOne(name, methodMisses, body)
}

// receiveReports passes the reports and the figures of misses that other nodes send to r.
func (b *clusterBackend) receiveReports(r *server.Router) {
	b.m.Handle(methodMisses, func(_ context.Context, _ string, req []byte) ([]byte, error) { return nil, r.AcceptMisses(req) })
	b.m.Handle(methodReport, func(_ context.Context, _ string, req []byte) ([]byte, error) {
		if size, err := s2.DecodedLen(req); err == nil && size > api.MaxReportBody {
			return nil, fmt.Errorf("a report of %d bytes exceeds the limit of %d", size, api.MaxReportBody)
		}
		body, err := s2.Decode(nil, req)
		if err != nil {
			return nil, fmt.Errorf("decompress report: %w", err)
		}
		return nil, r.AcceptReport(body)
	})
}

// dependenciesFile in the data directory holds Router.DeploymentDependencies.
const dependenciesFile = "deployments"

// startDependencies runs keepDependencies. Its stop gives up on the last write if the disk hangs.
func (b *clusterBackend) startDependencies(r *server.Router, dir string, logger *slog.Logger) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		b.keepDependencies(ctx, r, dir, logger)
	}()
	return func() {
		cancel()
		select {
		case <-ended:
		case <-time.After(api.ReportInterval):
		}
	}
}

// keepDependencies restores the dependencies of Dynamo's deployments, and then stores them and sends them to the
// other nodes until ctx ends.
func (b *clusterBackend) keepDependencies(ctx context.Context, r *server.Router, dir string, logger *slog.Logger) {
	path := filepath.Join(dir, dependenciesFile)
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
		dependencies := r.DeploymentDependencies()
		if dependencies == nil {
			continue
		}
		b.RelayReport(dependencies, false)
		if bytes.Equal(dependencies, stored) {
			continue
		}
		err := disk.ReplaceFile(path, dependencies)
		if err == nil {
			stored = dependencies
		} else if !failing {
			logger.Warn("cannot store which of Dynamo's deployments depend on query servers", "file", path, "error", err)
		}
		failing = err != nil
	}
}
