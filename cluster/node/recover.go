package node

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"sync"

	"github.com/hashicorp/raft"

	"github.com/kvcluster/kvcluster/cluster/disk"
	"github.com/kvcluster/kvcluster/cluster/raftlog"
	"github.com/kvcluster/kvcluster/cluster/snapshot"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// Recovery describes a data directory as it was before Recover.
type Recovery struct {
	Node string
	View *state.View
}

// Recover makes the stopped node of a data directory the only member of a new cluster that has
// the old one's workers. Without write it only inspects. It may be repeated after a failure.
func Recover(dir string, write bool, logger *slog.Logger) (r Recovery, err error) {
	dataDir, err := disk.OpenExisting(dir, logger)
	if err != nil {
		return r, err
	}
	defer func() { err = errors.Join(err, dataDir.Close()) }()
	stores, err := dataDir.Stores()
	if err != nil {
		return r, err
	}
	if r.View, err = raftlog.Stored(stores); err != nil {
		return r, err
	}
	id := dataDir.Identity()
	self, ok := r.View.Member(id.Name)
	if !ok || self.ServerID != id.ServerID {
		return r, fmt.Errorf("the node in %s never joined a cluster or was removed from it; use the data directory of a member", dir)
	}
	if r.Node = id.Name; !write {
		return r, nil
	}
	// The index snapshot names the old cluster, and may be ahead of this log.
	if err := os.Remove(filepath.Join(dir, snapshot.FileName)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return r, err
	}
	clusterID := api.RecoveredClusterID(r.View.Cluster.ClusterID)
	err = raftlog.Recover(stores, raftlog.Server{ID: raft.ServerID(self.ServerID), Address: raft.ServerAddress(self.Raft)}, clusterID, logger)
	if err == nil {
		err = dataDir.ReplaceClusterID(clusterID)
	}
	if err != nil {
		return r, fmt.Errorf("%w; fix the cause and run recover again before starting the node", err)
	}
	return r, nil
}

// storedWorkers returns server.Starting.StoredWorkers. It reads the stores at most once, because
// the log does not change while there is no quorum.
func storedWorkers(stores raftlog.Stores, logger *slog.Logger) func() *catalog.View {
	return sync.OnceValue(func() *catalog.View {
		v, err := raftlog.Stored(stores)
		if err != nil {
			logger.Warn("cannot read the workers from the Raft log", "error", err)
			return nil
		}
		if v.Cluster.ClusterID == "" {
			return nil // the node has not received the log yet
		}
		return v.Catalog
	})
}
