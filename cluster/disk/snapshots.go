package disk

import (
	"errors"
	"io"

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
