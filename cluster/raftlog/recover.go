package raftlog

import (
	"errors"
	"fmt"
	"log/slog"

	"github.com/hashicorp/raft"

	"github.com/kvcluster/kvcluster/cluster/state"
)

// Stored returns the state after the last stored entry. Without a quorum a server cannot know
// which entries are committed, so this may include some that are not.
func Stored(stores Stores) (*state.View, error) {
	f := newFSM(slog.New(slog.DiscardHandler))
	snapshots, err := stores.Snapshots.List()
	if err != nil {
		return nil, fmt.Errorf("list Raft snapshots: %w", err)
	}
	next := uint64(1)
	for _, meta := range snapshots { // newest first; a damaged one is skipped, as Raft does
		if _, r, err := stores.Snapshots.Open(meta.ID); err == nil && f.Restore(r) == nil {
			next = meta.Index + 1
			break
		}
	}
	last, err := stores.Log.LastIndex()
	if err != nil {
		return nil, fmt.Errorf("read the Raft log: %w", err)
	}
	for ; next <= last; next++ {
		var entry raft.Log
		if err := stores.Log.GetLog(next, &entry); err != nil {
			return nil, fmt.Errorf("read Raft entry %d: %w", next, err)
		}
		if entry.Type == raft.LogCommand {
			f.Apply(&entry)
		}
	}
	return f.view(), nil
}

// Recover rewrites the stores of a stopped server so that it is the only voter and member of a
// cluster with a new ID. All its entries count as committed. The new ID keeps servers of the old
// cluster, whose logs may differ, from ever exchanging entries with it.
func Recover(stores Stores, self Server, clusterID string, logger *slog.Logger) error {
	config := raft.DefaultConfig()
	config.LocalID, config.Logger = self.ID, HCLog(logger)
	_, transport := raft.NewInmemTransport(self.Address) // only encodes the address
	f := recovering{newFSM(logger), string(self.ID), clusterID}
	err := raft.RecoverCluster(config, f, stores.Log, stores.Stable, stores.Snapshots, transport,
		raft.Configuration{Servers: []raft.Server{{ID: self.ID, Address: self.Address, Suffrage: raft.Voter}}})
	if err = errors.Join(err, transport.Close()); err != nil {
		return fmt.Errorf("recover the Raft log: %w", err)
	}
	return nil
}

// recovering changes the state just before raft.RecoverCluster takes its snapshot.
type recovering struct {
	*fsm
	serverID, clusterID string
}

// Snapshot implements raft.FSM.
func (r recovering) Snapshot() (raft.FSMSnapshot, error) {
	if err := r.mu.state.Recover(r.serverID, r.clusterID); err != nil {
		return nil, err
	}
	return r.fsm.Snapshot()
}
