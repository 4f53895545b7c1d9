package raftlog

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// patience keeps entries for a server that cannot be reached until it can.
//
// After each failure raft lets more time pass before it sends entries to a server again, up to ten
// seconds, and a server that comes back has nothing to do until then. Heartbeats go by themselves,
// and try it every half heartbeat time-out at least. So what follows on a failure waits for a
// heartbeat that arrives, and raft counts one failure however long that takes.
type patience struct {
	raft atomic.Pointer[raft.Raft] // nil before it is open
	mu   struct {
		sync.Mutex
		unreached map[raft.ServerID]bool // by entries, and by heartbeats since
	}
}

// patient is a transport that has patience.
type patient struct {
	raft.Transport
	*patience
	abstains func() bool // see candidacy
}

// patientPreVote is patient for a transport that can ask before a vote.
type patientPreVote struct {
	patient
	raft.WithPreVote
}

func newPatient(t raft.Transport, p *patience, abstains func() bool) raft.Transport {
	if v, ok := t.(raft.WithPreVote); ok {
		return patientPreVote{patient{t, p, abstains}, v}
	}
	return patient{t, p, abstains}
}

// Close implements raft.WithClose, for transports that do.
func (t patient) Close() error {
	if c, ok := t.Transport.(raft.WithClose); ok {
		return c.Close()
	}
	return nil
}

// AppendEntries implements raft.Transport.
func (t patient) AppendEntries(id raft.ServerID, target raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	beat := isHeartbeat(args)
	if !beat {
		t.await(id, args.Term)
	}
	err := t.Transport.AppendEntries(id, target, args, resp)
	t.note(id, beat, err)
	return err
}

func newPatience() *patience {
	p := &patience{}
	p.mu.unreached = map[raft.ServerID]bool{}
	return p
}

const (
	// patienceTick is how often it is looked whether a server has been reached.
	patienceTick = 50 * time.Millisecond
	// patienceMost bounds the wait, for a server that heartbeats do not reach and entries would.
	patienceMost = time.Minute
)

// await returns when a server has been reached, or this one no longer leads in the term of an entry.
func (p *patience) await(id raft.ServerID, term uint64) {
	for end := time.Now().Add(patienceMost); p.misses(id) && time.Now().Before(end); time.Sleep(patienceTick) {
		if r := p.raft.Load(); r != nil && (r.State() != raft.Leader || r.CurrentTerm() != term) {
			return
		}
	}
}

func (p *patience) misses(id raft.ServerID) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.unreached[id]
}

// note takes down how a message to a server went.
func (p *patience) note(id raft.ServerID, heartbeat bool, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case err == nil:
		delete(p.mu.unreached, id)
	case !heartbeat:
		p.mu.unreached[id] = true
	}
}

// isHeartbeat tells heartbeats from entries as raft's own transport does: they say nothing of the log.
func isHeartbeat(r *raft.AppendEntriesRequest) bool {
	return len(r.Entries) == 0 && r.PrevLogEntry == 0 && r.PrevLogTerm == 0 && r.LeaderCommitIndex == 0
}
