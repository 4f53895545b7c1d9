package sim

import (
	"github.com/hashicorp/raft"

	"github.com/kvcluster/kvcluster/cluster/state"
)

// committedMaps is the checker's own state machine. It applies the committed entries from the nodes' disks one at a
// time, so it has every shard map, also those that no serving node shows. The driver owns it.
type committedMaps struct {
	machine       *state.State
	applied       uint64             // log index
	latest        *state.View        // at that index
	configuration raft.Configuration // the same
}

func newCommittedMaps() committedMaps {
	machine := state.New()
	return committedMaps{machine: machine, latest: machine.View()}
}

// advance returns the shard maps of the entries up to commit. log must be that of a server which knows them to be
// committed. It stops at an entry that the log lacks, which another server's log may have.
func (c *committedMaps) advance(log raft.LogStore, commit uint64) (views []*state.View, _ error) {
	for c.applied < commit {
		var l raft.Log
		if log.GetLog(c.applied+1, &l) != nil {
			break
		}
		c.applied++
		if l.Type == raft.LogConfiguration {
			c.configuration = raft.DecodeConfiguration(l.Data)
		}
		if l.Type != raft.LogCommand {
			continue
		}
		command, err := state.DecodeCommand(l.Data)
		if err != nil {
			return views, err
		}
		c.machine.Apply(c.applied, command)
		c.latest = c.machine.View()
		views = append(views, c.latest)
	}
	return views, nil
}

// configurationIn returns the latest Raft configuration of a log. A server uses it before it is committed.
func (c *committedMaps) configurationIn(log raft.LogStore) raft.Configuration {
	last, err := log.LastIndex()
	for index := last; err == nil && index > c.applied; index-- {
		var l raft.Log
		if log.GetLog(index, &l) == nil && l.Type == raft.LogConfiguration {
			return raft.DecodeConfiguration(l.Data)
		}
	}
	return c.configuration
}

// commitIndex returns the highest index that a process knows to be committed: the one that it has sent as a leader, or
// that of its shard map. A sole server sends none.
func (p *process) commitIndex() uint64 {
	index := p.raft.sentCommit.Load()
	if p.serves.Load() {
		index = max(index, p.member.Node().View().Index)
	}
	return index
}

// checkCommitted checks each shard map that has been committed since its last call.
func (w *world) checkCommitted() {
	for _, n := range w.nodes {
		if n.process == nil || n.killed.Load() || n.gone {
			continue
		}
		views, err := w.committed.advance(n.log, n.commitIndex())
		if err != nil {
			w.fail("entry %d in the log of %s: %v", w.committed.applied, n.name, err)
		}
		for _, v := range views {
			w.check(w.ledger.checkMap("the log of "+n.name, v))
			w.checkIncarnationEnds(v)
			w.checkQuarantines(v)
			w.noteJobs(v)
		}
	}
}

func (w *world) noteJobs(v *state.View) {
	for _, j := range v.Jobs {
		if j.ID > w.lastJob {
			w.lastJob = j.ID
			w.counts.Jobs++
			w.noteOwnerless(v, j)
		}
	}
}
