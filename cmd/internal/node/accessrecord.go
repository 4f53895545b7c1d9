package node

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/kvcluster/kvcluster/cluster/disk"
)

// accessRecord tells a member how far its cluster had closed, before it has read the Raft log or met a peer.
// Release 1.1 ignores the file, and its directories have none.
type accessRecord struct {
	Format int `json:"format"`
	// Keyless means that members may lack the key. Closed means that remote callers need tokens.
	Keyless bool `json:"keyless"`
	Closed  bool `json:"closed"`
}

const (
	accessFile   = "access.json"
	accessFormat = 1
)

// readAccessRecord returns the zero value for a directory without the file.
func readAccessRecord(dir string) (record accessRecord, err error) {
	path := filepath.Join(dir, accessFile)
	raw, err := os.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) {
		return accessRecord{}, nil
	}
	if err == nil {
		err = json.Unmarshal(raw, &record)
	}
	if err == nil && record.Format != accessFormat {
		err = fmt.Errorf("unknown format %d", record.Format)
	}
	if err != nil {
		return accessRecord{}, fmt.Errorf("read %s: %w; delete the file, and the node learns its content from the other members", path, err)
	}
	return record, nil
}

// requiresKey is false for the zero value, which says nothing.
func (r accessRecord) requiresKey() bool { return r.Format != 0 && !r.Keyless }

// save removes the file for the zero value.
func (r accessRecord) save(dir string) error {
	if r == (accessRecord{}) {
		return os.RemoveAll(filepath.Join(dir, accessFile))
	}
	raw, err := json.Marshal(r)
	if err != nil {
		return err
	}
	return disk.ReplaceFile(filepath.Join(dir, accessFile), append(raw, '\n'))
}
