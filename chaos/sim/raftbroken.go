package sim

import (
	"slices"

	"github.com/hashicorp/raft"

	"github.com/kvcluster/kvcluster/cluster/state"
)

// Mutants of the Raft transport, for Config.Broken.
const (
	noPreVote  = "raft.noPreVote"  // a server starts an election without a pre-vote
	otherEntry = "raft.otherEntry" // one node occasionally receives different commands
)

// breakRaft wraps a Raft transport in the configured mutant, if there is one.
func (w *world) breakRaft(t *raftTransport) raft.Transport {
	switch {
	case slices.Contains(w.cfg.Broken, noPreVote):
		return struct { // hides raft.WithPreVote
			raft.Transport
			raft.WithClose
		}{t, t}
	case slices.Contains(w.cfg.Broken, otherEntry):
		return corruptingTransport{t}
	}
	return t
}

// corruptingTransport replaces the command at every 16th log index on its way to node n1.
type corruptingTransport struct{ *raftTransport }

// AppendEntries implements raft.Transport.
func (t corruptingTransport) AppendEntries(id raft.ServerID, to raft.ServerAddress, a *raft.AppendEntriesRequest, r *raft.AppendEntriesResponse) error {
	if to != "n1" {
		return t.raftTransport.AppendEntries(id, to, a, r)
	}
	other, err := state.Command{Abort: new(uint64(1))}.Encode()
	if err != nil {
		return err
	}
	changed := *a
	changed.Entries = nil
	for _, l := range a.Entries {
		if l.Type == raft.LogCommand && l.Index%16 == 0 {
			l = &raft.Log{Index: l.Index, Term: l.Term, Type: l.Type, Data: other}
		}
		changed.Entries = append(changed.Entries, l)
	}
	return t.raftTransport.AppendEntries(id, to, &changed, r)
}
