package transfer

import (
	"slices"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// logID names a Raft log in a logTree, so that a world that has one stays a small comparable value.
type logID uint16

// logTree has every log that the explorer has built. Each is evaluated once, by the real state machine.
type logTree struct {
	logs   []raftLog
	next   map[logEdge]logID
	source uint64
}

type raftLog struct {
	prefix   logID
	commands []state.Command
	index    uint64
	view
}

// view is the state of the only source according to a log.
type view struct {
	state.Assignment
	incarnation uint64
	catchingUp  bool
}

// command is a comparable state.Command. One field is set.
type command struct {
	step           state.AdvanceHandover
	newIncarnation state.NewIncarnation
	caughtUp       state.CaughtUp
}

type logEdge struct {
	from logID
	command
}

func newLogTree() *logTree {
	commands := []state.Command{
		{Bootstrap: &state.BootstrapConfig{ClusterID: "c", Partitions: 1, Replicas: 2}, Protocol: state.LowestProtocol},
		{Introduce: &state.Member{Name: "a", ServerID: "a", Boot: 1}},
		{Introduce: &state.Member{Name: "b", ServerID: "b", Boot: 1}},
		{Register: &state.Registration{Node: "a", Registration: catalog.Registration{
			Worker: "w", Group: catalog.GroupKey{Model: "m"}, BlockSize: 16, Endpoint: "tcp://w:1",
		}}},
	}
	return &logTree{logs: []raftLog{evaluate(0, commands)}, next: map[logEdge]logID{}, source: uint64(len(commands))}
}

func evaluate(prefix logID, commands []state.Command) raftLog {
	s := state.New()
	for _, c := range commands {
		if err := s.Apply(s.Index()+1, c).Err(); err != nil {
			panic(err)
		}
	}
	source := s.View().Catalog.Sources()[0]
	return raftLog{prefix, commands, s.Index(), view{s.View().Assignments[source.ID], source.Ranks[0].Incarnation, source.Ranks[0].CatchingUp}}
}

// commit returns the log after a command. A command without effect leaves no entry.
func (t *logTree) commit(from logID, c command) logID {
	to, known := t.next[logEdge{from, c}]
	if known {
		return to
	}
	var cmd state.Command
	switch {
	case c.step.Step != 0:
		cmd.Handover = &c.step
	case c.newIncarnation.Incarnation != 0:
		cmd.NewIncarnation = &c.newIncarnation
	default:
		cmd.CaughtUp = &c.caughtUp
	}
	to = from
	if l := evaluate(from, append(slices.Clone(t.logs[from].commands), cmd)); l.view != t.logs[from].view {
		to, t.logs = logID(len(t.logs)), append(t.logs, l)
	}
	t.next[logEdge{from, c}] = to
	return to
}

// after returns the prefix of head that is one entry longer than at.
func (t *logTree) after(at, head logID) logID {
	for t.logs[head].prefix != at {
		head = t.logs[head].prefix
	}
	return head
}
