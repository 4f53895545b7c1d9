package disk

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
)

// OpenExisting is Open for tools. It refuses a directory that no node has used.
func OpenExisting(dir string, logger *slog.Logger) (*Dir, error) {
	if _, err := os.Stat(filepath.Join(dir, identityFile)); errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("%s is not the data directory of a node: it has no %s", dir, identityFile)
	}
	return Open(dir, logger)
}

// ReplaceClusterID assigns the directory to a recovered cluster and discards the old cluster's peers.
func (f *Dir) ReplaceClusterID(cluster string) error {
	if err := f.SavePeers([]string{}); err != nil {
		return err
	}
	return f.updateIdentity(func(id *Identity) error {
		id.ClusterID = cluster
		return nil
	})
}
