package disk

import (
	"slices"

	"github.com/hashicorp/raft"
)

// snapshotGuard wraps Raft's snapshot store to protect the reserve and hide damaged snapshots. It is immutable.
type snapshotGuard struct {
	raft.SnapshotStore
	guard   *guard
	damaged []string // IDs of the snapshots that were found damaged at startup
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
	return s.SnapshotStore.Create(version, index, term, conf, confIndex, trans)
}

// List hides damaged snapshots, because a leader only ever tries to send the newest one.
func (s snapshotGuard) List() ([]*raft.SnapshotMeta, error) {
	list, err := s.SnapshotStore.List()
	return slices.DeleteFunc(list, func(m *raft.SnapshotMeta) bool { return slices.Contains(s.damaged, m.ID) }), err
}

// DamagedSnapshot returns the path of a Raft snapshot that Stores found damaged and skipped, or "".
func (f *Folder) DamagedSnapshot() string {
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.mu.damaged) == 0 {
		return ""
	}
	return f.path(snapshotsDir + "/" + f.mu.damaged[0])
}
