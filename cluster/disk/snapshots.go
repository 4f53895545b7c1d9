package disk

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/hashicorp/raft"
)

// snapshotGuard wraps Raft's snapshot store to protect the reserve and verify metadata. It is immutable.
type snapshotGuard struct {
	raft.SnapshotStore
	guard *guard
}

// Create refuses a snapshot on a full disk. Raft retries often, and each failed attempt
// would use the reserve and leave a directory behind.
func (s snapshotGuard) Create(version raft.SnapshotVersion, index, term uint64, conf raft.Configuration, confIndex uint64, trans raft.Transport) (raft.SnapshotSink, error) {
	if err := s.guard.checkReserve(); err != nil {
		return nil, err
	}
	if err := s.guard.dir.migrate(); err != nil {
		return nil, err
	}
	sink, err := s.SnapshotStore.Create(version, index, term, conf, confIndex, trans)
	if err != nil {
		return nil, err
	}
	// Raft renames the directory when the snapshot is complete.
	sum := metaSum(&raft.SnapshotMeta{Index: index, Term: term, Configuration: conf, ConfigurationIndex: confIndex})
	if err := ReplaceFile(s.guard.dir.snapshotPath(sink.ID()+".tmp", metaSumFile), []byte(sum)); err != nil {
		return nil, errors.Join(s.guard.dir.explain(err, "be written"), sink.Cancel())
	}
	return sink, nil
}

// Open verifies the metadata again, because a leader sends it to other servers.
func (s snapshotGuard) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	return s.guard.dir.openSnapshot(s.SnapshotStore, id)
}

// DamagedSnapshot returns the path of a Raft snapshot that Stores found damaged and skipped, or "".
func (f *Dir) DamagedSnapshot() string {
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.mu.damaged) == 0 {
		return ""
	}
	return f.path(snapshotsDir + "/" + f.mu.damaged[0])
}

// The files in the directory of a Raft snapshot. Raft's own checksum covers only stateFile.
const (
	stateFile       = "state.bin"
	metaFile        = "meta.json"
	metaSumFile     = "meta.sum"     // see metaSum; releases up to 0.4 neither write nor read it
	damagedMetaFile = "meta.damaged" // metaFile of a snapshot that is set aside
)

// metaSum returns the content of metaSumFile: its format number, 1, and the CRC-32 of the fields that Raft trusts.
func metaSum(m *raft.SnapshotMeta) string {
	fields := fmt.Appendf(nil, "%d %d %d", m.Index, m.Term, m.ConfigurationIndex)
	for _, s := range m.Configuration.Servers {
		fields = fmt.Appendf(fields, " %d %q %q", s.Suffrage, s.ID, s.Address)
	}
	return "1 " + checksum(fields) + "\n"
}

func (f *Dir) snapshotPath(name, file string) string {
	return filepath.Join(f.cfg.Dir, snapshotsDir, name, file)
}

// openSnapshot verifies and opens the Raft snapshot in the directory of the given name.
func (f *Dir) openSnapshot(store raft.SnapshotStore, name string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	m, r, err := store.Open(name) // verifies stateFile
	if err != nil {
		return nil, nil, err
	}
	if err := f.checkMeta(name, m); err != nil {
		return nil, nil, errors.Join(err, r.Close())
	}
	return m, r, nil
}

func (f *Dir) checkMeta(name string, m *raft.SnapshotMeta) error {
	state, err := os.Stat(f.snapshotPath(name, stateFile))
	if err != nil {
		return err
	}
	if m.ID != name || !strings.HasPrefix(name, fmt.Sprintf("%d-%d-", m.Term, m.Index)) ||
		m.Version != 1 || m.Size != state.Size() || m.ConfigurationIndex > m.Index {
		return errors.New(metaFile + " does not describe this snapshot")
	}
	sum, err := os.ReadFile(f.snapshotPath(name, metaSumFile))
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err == nil && string(sum) != metaSum(m):
		return errors.New(metaFile + " does not match " + metaSumFile)
	}
	return err
}

// setAside hides a damaged snapshot from Raft, which would use its metadata to choose the snapshots to restore,
// to send and to delete.
func (f *Dir) setAside(name string) error {
	err := os.Rename(f.snapshotPath(name, metaFile), f.snapshotPath(name, damagedMetaFile))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return f.explain(err, "be written")
	}
	return nil
}
