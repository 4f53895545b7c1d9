package state

import (
	"fmt"
	"maps"
	"slices"

	"github.com/kvcluster/kvcluster/shard"
)

// Job is a shard map change in progress. The ingest nodes resync replicas to the new owners. Until the job
// commits, the old owners stay in sync and only they serve reads.
type Job struct {
	ID    uint64 `msgpack:"ID"` // Raft index of the Begin command
	Moves []Move `msgpack:"Moves"`
	// Boots holds the boot IDs of the targets when the job began, by name.
	Boots map[string]uint64 `msgpack:"Boots"`
	// Waiting are the ingest nodes that have not reported.
	Waiting map[string]bool `msgpack:"Waiting"`
}

// Move adds a replica of a partition, drops one, or replaces one with another.
type Move struct {
	Partition uint32 `msgpack:"Partition"`
	To        string `msgpack:"To"`   // the new owner; "" = only drop a replica, which other owners also hold
	Drop      string `msgpack:"Drop"` // the owner to drop; "" = add a replica, or resync a restarted owner
	// Except are the stripes that the move leaves alone; none moves the whole partition.
	Except shard.StripeSet `msgpack:"Except,omitempty"`
}

// begin starts a job. If the cluster has no sources, there is nothing to resync and the job commits at once.
func (s *State) begin(moves []Move) (*Job, error) {
	if len(moves) == 0 {
		return nil, fmt.Errorf("%w: a layout change without moves", ErrRefused)
	}
	j := &Job{ID: s.index, Moves: moves, Boots: map[string]uint64{}, Waiting: map[string]bool{}}
	for _, m := range moves {
		if err := s.checkMove(m); err != nil {
			return nil, err
		}
		if m.To != "" {
			j.Boots[m.To] = s.members[m.To].Boot
		}
	}
	for node := range s.workloads {
		j.Waiting[node] = true
	}
	s.jobs[j.ID] = j
	s.settleJobs()
	return j, nil
}

func (s *State) checkMove(m Move) error {
	if int(m.Partition) >= len(s.owners) {
		return fmt.Errorf("%w: partition %d of %d", ErrUnknown, m.Partition, len(s.owners))
	}
	if m.Stripes() == 0 {
		return fmt.Errorf("%w: a move of partition %d without stripes", ErrRefused, m.Partition)
	}
	owners := s.owners[m.Partition]
	if m.To == "" {
		if err := s.checkDrop(m); err != nil {
			return err
		}
	} else if to := s.members[m.To]; to == nil {
		return fmt.Errorf("%w: member %s", ErrUnknown, m.To)
	} else if to.Phase != Active {
		return fmt.Errorf("%w: %s is leaving", ErrRefused, m.To)
	} else if o := ownerNamed(owners, m.To); o.Boot == to.Boot && o.Stripes()&m.Stripes() != 0 {
		return fmt.Errorf("%w: %s owns partition %d already", ErrRefused, m.To, m.Partition)
	} else if o.Boot != to.Boot && o.Stripes()&m.Except != 0 {
		return fmt.Errorf("%w: %s has restarted and must resync all its stripes of partition %d in one move", ErrRefused, m.To, m.Partition)
	}
	if m.Drop != "" && ownerNamed(owners, m.Drop).Except&m.Stripes() != 0 {
		return fmt.Errorf("%w: %s does not own partition %d", ErrRefused, m.Drop, m.Partition)
	}
	for _, id := range slices.Sorted(maps.Keys(s.jobs)) { // every node must name the same job
		if slices.ContainsFunc(s.jobs[id].Moves, func(o Move) bool { return o.Partition == m.Partition && o.Stripes()&m.Stripes() != 0 }) {
			return fmt.Errorf("%w: partition %d is part of change %d already", ErrRefused, m.Partition, id)
		}
	}
	return nil
}

// checkDrop refuses a move that would drop the last ready owner of a stripe.
func (s *State) checkDrop(m Move) error {
	orphaned := m.Stripes()
	for _, o := range s.owners[m.Partition] {
		if other := s.members[o.Name]; o.Name != m.Drop && other != nil && other.Boot == o.Boot {
			orphaned &= o.Except
		}
	}
	if orphaned == 0 {
		return nil
	}
	return fmt.Errorf("%w: %s is the last complete owner of partition %d", ErrRefused, m.Drop, m.Partition)
}

// report records that an ingest node has resynced the job's targets for all sources that it had at version.
// It refuses the report if the node's assignments have changed since, or a target's boot ID is not the job's.
func (s *State) report(job uint64, node string, version uint64, boots map[string]uint64) error {
	j := s.jobs[job]
	if j == nil {
		return fmt.Errorf("%w: change %d", ErrUnknown, job)
	}
	if s.version[node] != version {
		return fmt.Errorf("%w: the assignments of %s have changed since (%d, now %d)", ErrRefused, node, version, s.version[node])
	}
	for name, boot := range j.Boots {
		if boots[name] != boot {
			return fmt.Errorf("%w: %s was resynced under another boot ID", ErrRefused, name)
		}
	}
	delete(j.Waiting, node)
	s.settleJobs()
	return nil
}

// excuse stops a job from waiting for a dead node that keeps its sources because their engines connect to it.
// The replicas of those slots are unreadable while the node is down. When it returns, it resyncs them to every
// owner that lacks them.
func (s *State) excuse(job uint64, node string) error {
	j := s.jobs[job]
	if j == nil {
		return fmt.Errorf("%w: change %d", ErrUnknown, job)
	}
	delete(j.Waiting, node)
	s.settleJobs()
	return nil
}

// settleJobs commits the jobs that need no further report. A job does not wait for a node without sources,
// because it waits for the nodes that received them. An unassigned source blocks every job: its next ingest
// node must report, and an owner that the job drops may hold the only replica of its slots.
func (s *State) settleJobs() {
	if len(s.jobs) == 0 {
		return
	}
	assigned := s.assignments.size
	removed := map[string]int{} // by node; these assignments last until the end of the entry
	for _, id := range s.removedSources {
		if a, ok := s.assignments.get(id); ok {
			removed[a.Node]++
			assigned--
		}
	}
	unassigned := assigned < s.catalog.NumSources()
	for _, j := range s.jobs { // they touch disjoint stripes: the order does not matter
		for node := range j.Waiting {
			if s.workloads[node].Sources == removed[node] {
				delete(j.Waiting, node)
			}
		}
		if len(j.Waiting) == 0 && !unassigned {
			s.commit(j)
		}
	}
}

func (s *State) commit(j *Job) {
	for _, m := range j.Moves {
		dropped := ownerNamed(s.owners[m.Partition], m.Drop)
		dropped.Except |= m.Stripes()
		owners := withOwner(s.owners[m.Partition], dropped)
		if m.To != "" {
			owners = withOwner(owners, Owner{Name: m.To, Boot: j.Boots[m.To], Except: ownerNamed(owners, m.To).Except & m.Except})
		}
		s.owners[m.Partition] = owners
	}
	delete(s.jobs, j.ID)
}

// abort cancels a job. No data is lost, because the old owners have stayed in sync.
func (s *State) abort(job uint64) error {
	if s.jobs[job] == nil {
		return fmt.Errorf("%w: change %d", ErrUnknown, job)
	}
	delete(s.jobs, job)
	return nil
}

// abortImpossibleJobs cancels the jobs that cannot finish because a member was removed, is leaving or has
// restarted: jobs that target it, and jobs that would drop the last ready owner of a stripe.
func (s *State) abortImpossibleJobs(member string) {
	maps.DeleteFunc(s.jobs, func(_ uint64, j *Job) bool {
		return slices.ContainsFunc(j.Moves, func(m Move) bool {
			return m.To == member || m.To == "" && s.checkDrop(m) != nil
		})
	})
}

// reopenReports makes every job wait for a new report from node, if it ingests any source (rule M3).
func (s *State) reopenReports(node string) {
	if s.workloads[node].Sources == 0 {
		return
	}
	for _, j := range s.jobs {
		j.Waiting[node] = true
	}
}
