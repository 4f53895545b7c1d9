package sim

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"

	"github.com/kvcluster/kvcluster/cluster/state"
)

// firstTerms is how many Raft terms a cluster may need to start: the bootstrap term, and further terms if
// the first leader loses leadership while other nodes join.
const firstTerms = 3

// tooManyTerms returns a problem if there were more elections than steps. Each step may cause one election.
// With pre-vote, a server that was paused or cut off in one direction causes no further ones. A server
// with a full disk does not become a candidate.
func (r *raftNet) tooManyTerms(steps int) string {
	r.mu.Lock()
	defer r.mu.Unlock()
	// A follower waits two heartbeats on average before it stands for election.
	if r.mu.term-min(r.mu.excused, uint64(r.mu.slowFor/(2*heartbeat))) > uint64(firstTerms+steps) {
		return fmt.Sprintf("hygiene: %d steps have brought the log to term %d: %s", steps, r.mu.term, strings.Join(r.mu.elections, "; "))
	}
	return ""
}

// uneven returns a problem if one member owns at least two partitions more than another. Partitions have
// similar weights here, so a settled cluster must be balanced by count. Only a machine with fewer nodes may have
// more on each, because replicas avoid sharing a machine.
func uneven(v *state.View) string {
	owned := map[string]int{}
	for _, owners := range v.Owners {
		for _, o := range owners {
			owned[o.Name]++
		}
	}
	neighbors := map[string]int{}
	for _, m := range v.Members {
		neighbors[m.Machine]++
	}
	for _, a := range v.Members {
		for _, b := range v.Members {
			if owned[a.Name] > owned[b.Name]+1 && neighbors[a.Machine] >= neighbors[b.Machine] {
				return fmt.Sprintf("partitions are uneven: %v", owned)
			}
		}
	}
	return ""
}

// expectedErrors are the logged errors that injected faults cause. Any other error is a failure.
var expectedErrors = []string{
	// Raft errors about unreachable servers and full disks
	"failed to make requestVote RPC", "failed to appendEntries to", "failed to heartbeat to", "failed to append to logs", "failed to commit logs",
	"peer has newer term, stopping replication",
	"the index snapshot cannot be used; replicas will be resynced from other nodes",
}

// formerLeaderErrors are tolerated only from a server that is not the leader. Raft may try once more to
// send entries that have since been truncated. A missing entry on a current leader is a failure.
var formerLeaderErrors = []string{"failed to get log", "failed to send snapshot to"}

// alarms is a slog.Handler that fails the run on an unexpected error, unless the process has been killed.
// It forwards all records to the embedded handler.
type alarms struct {
	slog.Handler
	process *process
}

// Enabled implements slog.Handler.
func (a alarms) Enabled(ctx context.Context, l slog.Level) bool {
	return l >= slog.LevelDebug // Raft's leader and follower messages are needed at any level
}

// Handle implements slog.Handler.
func (a alarms) Handle(ctx context.Context, r slog.Record) error {
	switch r.Message {
	case "entering leader state":
		a.process.leads.Store(true)
	case "entering follower state":
		a.process.leads.Store(false)
	}
	known := slices.Contains(expectedErrors, r.Message) || !a.process.leads.Load() && slices.Contains(formerLeaderErrors, r.Message)
	if r.Level >= slog.LevelError && !a.process.killed.Load() && !known {
		var text strings.Builder
		r.Attrs(func(x slog.Attr) bool {
			fmt.Fprintf(&text, " %v", x)
			return true
		})
		a.process.node.w.fail("hygiene: %s logs an error that nothing explains: %s%s", a.process.node.name, r.Message, text.String())
	}
	if a.Handler.Enabled(ctx, r.Level) {
		return a.Handler.Handle(ctx, r)
	}
	return nil
}

// WithAttrs implements slog.Handler.
func (a alarms) WithAttrs(list []slog.Attr) slog.Handler {
	a.Handler = a.Handler.WithAttrs(list)
	return a
}

// WithGroup implements slog.Handler.
func (a alarms) WithGroup(name string) slog.Handler {
	a.Handler = a.Handler.WithGroup(name)
	return a
}
