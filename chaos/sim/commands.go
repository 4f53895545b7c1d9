package sim

import (
	"errors"
	"fmt"

	"github.com/hashicorp/raft"

	"github.com/kvcluster/kvcluster/cluster/state"
)

// command records a command that a client submitted. ledger.mu guards its fields.
type command struct {
	id        [16]byte
	at        string // the node that received it
	known     uint64 // the highest log index known to be committed at submission
	responded bool
	result    state.Result // valid if responded
}

// submitted records a command. The caller calls it before proposing, and responded with the result.
func (l *ledger) submitted(at string, id [16]byte) *command {
	l.mu.Lock()
	defer l.mu.Unlock()
	c := &command{id: id, at: at, known: l.mu.latest}
	l.mu.asked = append(l.mu.asked, c)
	return c
}

func (l *ledger) responded(c *command, r state.Result) {
	l.mu.Lock()
	defer l.mu.Unlock()
	c.responded, c.result = true, r
	l.mu.latest = max(l.mu.latest, r.Index)
}

// entry is a command in the log.
type entry struct {
	index uint64
	state.Command
}

// entries returns the commands of a Raft log. It returns nothing if the log does not start at index 1.
func entries(log raft.LogStore) (out []entry, err error) {
	first, err := log.FirstIndex()
	last, lerr := log.LastIndex()
	if err = errors.Join(err, lerr); err != nil || first != 1 {
		return nil, err
	}
	for i := first; i <= last; i++ {
		var l raft.Log
		if err := log.GetLog(i, &l); err != nil {
			return nil, err
		}
		if l.Type != raft.LogCommand {
			continue
		}
		c, err := state.DecodeCommand(l.Data)
		if err != nil {
			return nil, fmt.Errorf("log entry %d: %w", i, err)
		}
		out = append(out, entry{i, c})
	}
	return out, nil
}

// record replays the final log on a new state machine, and checks all recorded commands and shard maps
// against the result. It stops at the last entry known to be committed, because a new leader may replace later ones.
func (l *ledger) record(log []entry) string {
	s, outcomes, committed := state.New(), map[[16]byte]state.Result{}, l.committed()
	for _, e := range log {
		if e.index > committed {
			break
		}
		r := s.Apply(e.index, e.Command)
		if _, again := outcomes[e.ID]; !again {
			outcomes[e.ID] = r
		}
		if problem := l.checkMap("the log", s.View()); problem != "" {
			return problem
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, c := range l.mu.asked {
		r, there := outcomes[c.id]
		switch {
		case c.responded && !there:
			return fmt.Sprintf("order: a command that %s answered, with log index %d, is not in the log", c.at, c.result.Index)
		case c.responded && (r.Index != c.result.Index || r.Code != c.result.Code || r.Text != c.result.Text || r.Job != c.result.Job):
			return fmt.Sprintf("order: the outcome of a command at %s is %+v, by the log it is %+v", c.at, c.result, r)
		case there && r.Index <= c.known:
			return fmt.Sprintf("order: a command given to %s has log index %d, although %d was known before", c.at, r.Index, c.known)
		}
	}
	return ""
}
