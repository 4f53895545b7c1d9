package sim

import (
	"context"
	"fmt"
	"log/slog"
	"math"
	"slices"
	"strings"

	"github.com/kvcluster/kvcluster/cluster/state"
)

// firstTerms is how many terms a cluster may need to begin: that of its founding, and those of
// a first leader that lost its lead while others joined.
const firstTerms = 3

// tooManyTerms says whether there were more elections than steps. A step may cost the leader, and
// then one election: those who cannot win ask before they stand, so that neither a server that is cut
// off one way nor one that was paused costs any more. A server with a full disk does not stand.
func (r *raftNet) tooManyTerms(steps int) string {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.mu.term > uint64(firstTerms+steps) {
		return fmt.Sprintf("hygiene: %d steps have brought the log to term %d", steps, r.mu.term)
	}
	return ""
}

// uneven says who owns too many partitions for a cluster at rest: all weigh about the same here, so no
// member has two more than another one.
func uneven(v *state.View) string {
	owned := map[string]int{}
	for _, owners := range v.Owners {
		for _, o := range owners {
			owned[o.Name]++
		}
	}
	least, most := math.MaxInt, 0
	for _, m := range v.Members {
		least, most = min(least, owned[m.Name]), max(most, owned[m.Name])
	}
	if most > least+1 {
		return fmt.Sprintf("partitions are uneven: %v", owned)
	}
	return ""
}

// explained are the errors in logs that come from what a schedule does to nodes. Any other one is
// the program's own. (A panic ends the whole simulation, and a goroutine that is left over the
// bubble.)
var explained = []string{
	// raft, about servers that cannot be reached or disks that are full
	"failed to make requestVote RPC", "failed to appendEntries to", "failed to heartbeat to", "failed to append to logs", "failed to commit logs",
	"peer has newer term, stopping replication",
	"the index snapshot cannot be used; replicas will be resynced from other nodes",
}

// followers are errors of a server that led and does not any more: raft may try once more to send what the log had,
// and that may have another end by now. A leader that misses an entry of its log is a fault.
var followers = []string{"failed to get log", "failed to send snapshot to"}

// alarms finds errors in the log of a process, as long as it has not been killed, and hands
// everything on.
type alarms struct {
	slog.Handler
	process *process
}

// Enabled implements slog.Handler.
func (a alarms) Enabled(ctx context.Context, l slog.Level) bool {
	return l >= slog.LevelDebug // raft says there whether it leads
}

// Handle implements slog.Handler.
func (a alarms) Handle(ctx context.Context, r slog.Record) error {
	switch r.Message {
	case "entering leader state":
		a.process.leads.Store(true)
	case "entering follower state":
		a.process.leads.Store(false)
	}
	known := slices.Contains(explained, r.Message) || !a.process.leads.Load() && slices.Contains(followers, r.Message)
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
