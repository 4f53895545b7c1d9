package disk

import (
	"bytes"
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
)

// Identity identifies the node that a data directory belongs to.
type Identity struct {
	// ServerID is the directory's Raft server ID: 32 random hexadecimal digits that never change.
	ServerID string `json:"server_id"`
	// Name is the operator's name for the node. It is empty until SetName, which must follow Stores.
	Name string `json:"name,omitempty"`
	// ClusterID is empty until the node has bootstrapped or joined a cluster.
	ClusterID string `json:"cluster_id,omitempty"`
	// HasLog is set when the Raft log is first opened. From then on, a missing log counts as damage.
	HasLog bool `json:"has_log,omitempty"`
}

// identityOnDisk is the layout of identity.json. Check is the CRC-32 (IEEE) of the
// compact form of Node, in hexadecimal.
type identityOnDisk struct {
	Format int             `json:"format"`
	Node   json.RawMessage `json:"node"`
	Check  string          `json:"check"`
}

// Identity returns the identity that is stored in the directory.
func (f *Dir) Identity() Identity {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.mu.id
}

// SetName stores the node's name. If a different name is already stored, it fails with ErrOtherNode: members
// are identified by name, so a renamed directory would appear as a second node.
func (f *Dir) SetName(name string) error {
	return f.updateIdentity(func(id *Identity) error {
		if id.Name != "" && id.Name != name {
			return newOperatorError(ErrOtherNode, nil, "The data directory %s belongs to the node %q, but this node is named %q. Use the original --name, or give %q its own directory.",
				f.cfg.Dir, id.Name, name, name)
		}
		id.Name = name
		return nil
	})
}

// SetClusterID stores the ID of the node's cluster. If a different ID is already stored, it fails with
// ErrOtherNode.
func (f *Dir) SetClusterID(cluster string) error {
	return f.updateIdentity(func(id *Identity) error {
		if id.ClusterID != "" && id.ClusterID != cluster {
			return newOperatorError(ErrOtherNode, nil, "The data directory %s belongs to the cluster %s, not to %s. Use an empty data directory to join another cluster.",
				f.cfg.Dir, id.ClusterID, cluster)
		}
		id.ClusterID = cluster
		return nil
	})
}

// updateIdentity applies fn to the identity, and writes identity.json if that changes it.
func (f *Dir) updateIdentity(fn func(*Identity) error) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.updateIdentityLocked(fn)
}

func (f *Dir) updateIdentityLocked(fn func(*Identity) error) error {
	if f.mu.closed {
		return fmt.Errorf("data directory %s: %w", f.cfg.Dir, ErrClosed)
	}
	id := f.mu.id
	if err := fn(&id); err != nil {
		return err
	}
	if id == f.mu.id {
		return nil
	}
	if err := f.writeIdentity(id, int(f.format.Load())); err != nil {
		return err
	}
	f.setIdentity(id)
	return nil
}

func (f *Dir) writeIdentity(id Identity, format int) error {
	node, err := json.Marshal(id)
	if err != nil {
		return fmt.Errorf("write identity: %w", err)
	}
	raw, err := json.MarshalIndent(identityOnDisk{Format: format, Node: node, Check: checksum(node)}, "", "  ")
	if err != nil {
		return fmt.Errorf("write identity: %w", err)
	}
	if err := ReplaceFile(f.path(identityFile), append(raw, '\n')); err != nil {
		return f.explain(err, "be written")
	}
	f.format.Store(int64(format))
	return nil
}

func (f *Dir) setIdentity(id Identity) {
	f.mu.id = id
	f.name.Store(id.Name)
}

func checksum(node []byte) string {
	return fmt.Sprintf("%08x", crc32.ChecksumIEEE(node))
}

// readIdentity loads and verifies identity.json, or creates it with a new server ID if it does not exist.
func (f *Dir) readIdentity() error {
	raw, err := os.ReadFile(f.path(identityFile))
	if errors.Is(err, fs.ErrNotExist) {
		return f.newIdentity()
	}
	if err != nil {
		return f.explain(err, "be read")
	}
	if err := f.refuseNewer(raw); err != nil {
		return err
	}
	var file identityOnDisk
	if err := json.Unmarshal(raw, &file); err != nil {
		return f.damaged(identityFile, err, "is damaged (%v)", err)
	}
	var node bytes.Buffer
	if err := json.Compact(&node, file.Node); err != nil {
		return f.damaged(identityFile, err, "is damaged (%v)", err)
	}
	if file.Format < Format || checksum(node.Bytes()) != file.Check {
		return f.damaged(identityFile, nil, "is damaged or was edited (its checksum is wrong)")
	}
	var id Identity
	if err := json.Unmarshal(node.Bytes(), &id); err != nil {
		return f.damaged(identityFile, err, "is damaged (%v)", err)
	}
	if raw, err := hex.DecodeString(id.ServerID); err != nil || len(raw) != 16 {
		return f.damaged(identityFile, err, "is damaged (it has no server id)")
	}
	f.format.Store(int64(file.Format))
	f.setIdentity(id)
	return nil
}

func (f *Dir) newIdentity() error {
	// An existing log holds votes that were cast under the lost server ID, so it must not get a new ID.
	if _, err := os.Lstat(f.path(logFile)); err == nil {
		return f.damaged(identityFile, nil, "is missing, but there is a raft log beside it")
	}
	var random [16]byte
	if _, err := rand.Read(random[:]); err != nil {
		return fmt.Errorf("make server id: %w", err)
	}
	id := Identity{ServerID: hex.EncodeToString(random[:])}
	if err := f.writeIdentity(id, currentFormat); err != nil {
		return err
	}
	f.setIdentity(id)
	return nil
}

// currentFormat is the data directory format that this version writes. Format 2 has the
// files of format 1, but its Raft log may hold commands that a format 1 binary cannot
// apply. The number must therefore be on disk before the first new entry or snapshot. Until
// then the directory keeps its format, so a node that its cluster refuses can be rolled back.
const currentFormat = 2

// refuseNewer returns ErrFormat if identity.json declares a newer format. It decodes
// only the number, because a newer format may change every other field.
func (f *Dir) refuseNewer(identity []byte) error {
	var header struct {
		Format int `json:"format"`
	}
	if json.Unmarshal(identity, &header) != nil || header.Format <= currentFormat {
		return nil
	}
	return newOperatorError(ErrFormat, nil, "The data directory %s was written by a newer version of kvcluster (format %d; this version supports up to %d) and was not modified. Start the newer version: downgrades are not supported.",
		f.cfg.Dir, header.Format, currentFormat)
}

// migrate raises the format on disk to currentFormat.
func (f *Dir) migrate() error {
	if f.format.Load() == currentFormat {
		return nil
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	from := f.format.Load()
	if from == currentFormat {
		return nil
	}
	if f.mu.closed {
		return fmt.Errorf("data directory %s: %w", f.cfg.Dir, ErrClosed)
	}
	if err := f.writeIdentity(f.mu.id, currentFormat); err != nil {
		return err
	}
	f.log.Info("migrated the data directory; older versions can no longer open it", "from_format", from, "to_format", currentFormat)
	return nil
}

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
