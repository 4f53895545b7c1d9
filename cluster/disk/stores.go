package disk

import (
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"
	berrors "go.etcd.io/bbolt/errors"

	"github.com/kvcluster/kvcluster/cluster/raftlog"
)

// boltTimeout limits the wait for bbolt's own file lock. The directory is already locked, so only an external
// tool that has opened raft.db can hold it.
const boltTimeout = time.Second

// keptSnapshots covers the newest snapshot and its predecessor, in case the newest is damaged.
const keptSnapshots = 2

// stores holds the Raft stores that are open between Stores and Close. It is immutable.
type stores struct {
	bolt  *raftboltdb.BoltStore
	guard *guard
	raftlog.Stores
}

func (s *stores) close() error { return s.bolt.Close() }

// Stores verifies and opens Raft's log and snapshots. If the directory has no Raft state, Stores clears its
// name and cluster ID. Later calls return the same stores, and Close closes them. Errors wrap ErrCorrupt,
// ErrNoSpace, ErrReadOnly or ErrInUse where one applies.
func (f *Dir) Stores() (raftlog.Stores, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.mu.closed {
		return raftlog.Stores{}, fmt.Errorf("data directory %s: %w", f.cfg.Dir, ErrClosed)
	}
	if f.mu.stores == nil {
		s, err := f.openStores()
		if err != nil {
			return raftlog.Stores{}, err
		}
		f.mu.stores = s
	}
	return f.mu.stores.Stores, nil
}

// HasData reports whether the directory holds Raft state: a term, an entry or a snapshot. It returns false
// until Stores has been called.
func (f *Dir) HasData() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.mu.stores == nil {
		return false
	}
	has, err := raft.HasExistingState(f.mu.stores.guard, f.mu.stores.guard, f.mu.stores.Snapshots)
	return err == nil && has
}

func (f *Dir) openStores() (_ *stores, err error) {
	snaps, err := raft.NewFileSnapshotStoreWithLogger(f.cfg.Dir, keptSnapshots, raftlog.HCLog(f.log))
	if err != nil {
		return nil, f.explain(err, "hold snapshots")
	}
	if err := f.checkLog(snaps); err != nil {
		return nil, err
	}
	bolt, err := f.openBolt(&bbolt.Options{Timeout: boltTimeout})
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			_ = bolt.Close()
		}
	}()
	g := &guard{dir: f, bolt: bolt}
	used, err := raft.HasExistingState(g, g, snaps)
	if err != nil {
		return nil, f.damaged(logFile, err, "is damaged (%v)", err)
	}
	if err := f.updateIdentityLocked(func(id *Identity) error {
		id.HasLog = true // from here on, a missing log means damage rather than a new directory
		if !used {
			id.Name, id.ClusterID = "", "" // left by a bootstrap or join that did not complete
		}
		return nil
	}); err != nil {
		return nil, err
	}
	return &stores{bolt: bolt, guard: g, Stores: raftlog.Stores{Log: newCache(g, f.cfg.CachedEntries), Stable: g, Snapshots: snapshotGuard{snaps, g}}}, nil
}

// openBolt opens raft.db and converts failures into operator errors.
func (f *Dir) openBolt(opts *bbolt.Options) (bolt *raftboltdb.BoltStore, err error) {
	err = f.trapPanics(func() (err error) {
		bolt, err = raftboltdb.New(raftboltdb.Options{Path: f.path(logFile), BoltOptions: opts})
		return err
	})
	return bolt, err
}

// explainBolt converts a bbolt error into an operator error. Unrecognized errors count as damage.
func (f *Dir) explainBolt(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, berrors.ErrTimeout):
		return newOperatorError(ErrInUse, err, "%s is locked by another program. Stop that program and restart the node.", f.path(logFile))
	case noSpace(err) || os.IsPermission(err):
		return f.explain(err, "be written")
	}
	return f.damaged(logFile, err, "is damaged (%v)", err)
}
