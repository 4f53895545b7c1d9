// Package diagnose derives what users see of ingest: the status of each rank with its warnings and remedies, its
// history of losses, and the node's totals. It reads the stages of an event's path, and decides nothing for them.
// Only the loop goroutine uses a Rank.
package diagnose

import (
	"cmp"
	"fmt"
	"time"

	"github.com/kvcluster/kvcluster/cluster/ingest/internal/interpret"
	"github.com/kvcluster/kvcluster/cluster/ingest/internal/write"
	"github.com/kvcluster/kvcluster/cluster/ingest/status"
	"github.com/kvcluster/kvcluster/cluster/internal/transfer"
	"github.com/kvcluster/kvcluster/indexer"
)

const (
	// ReportedFor is how long a failover, a loss or an oversized batch is reported.
	ReportedFor = 10 * time.Minute
	// MessageLifetime is how long the status shows any other past event. A lasting fault renews its Message.
	MessageLifetime = time.Minute
	// firstConnectGrace is how long the first connection may take before the status reports an error.
	firstConnectGrace = 5 * time.Second
)

// Message is a timestamped error or note.
type Message struct {
	Text string
	At   time.Time
}

// Shown returns the text, or "" once it has expired. It does not expire in the states Failed and Buffering.
func (m Message) Shown(now time.Time, state status.State) string {
	if now.Sub(m.At) > MessageLifetime && state != status.Failed && state != status.Buffering {
		return ""
	}
	return m.Text
}

// Rank is what a slot records for its status.
type Rank struct {
	LastBatch, LastEvent time.Time // see status.RankStatus, as for Lag
	Lag                  time.Duration
	// An in-order batch uses none of the fields from here on.
	*write.Slot
	Events   *interpret.Slot
	Error    Message // of the incarnation
	Failover Failover
	History
}

// Facts is what a rank's status needs from its source and stream.
type Facts struct {
	Source         *status.SourceStatus // without its Ranks
	State          status.State         // of the stream
	Error, Note    Message              // of the source
	Oversized      Message
	TopicProblem   string
	ReplayEndpoint string
	ReplayDepth    uint64
	Waiting        int
	Mooncake       bool
}

// Status returns a snapshot of the rank with the given number.
func (r *Rank) Status(number uint32, f *Facts, now time.Time) status.RankStatus {
	st := status.RankStatus{
		Rank: number, Slot: indexer.Slot(r.Reg.Slot), Life: r.Reg.Life, Discovered: r.Reg.Discovered || r.Reg.Life == 0,
		State: f.State, Degraded: r.Degraded, Short: r.Short(), Unresolved: r.Events.Heal.Unresolved(),
		HasSequence: r.HasSeq, Sequence: r.Seq, HasAcknowledged: r.Acked.Has, Acknowledged: r.Acked.Seq,
		LastBatch: r.LastBatch, LastEvent: r.LastEvent, Lag: r.Lag, Waiting: f.Waiting,
		CanReplay: f.ReplayEndpoint != "", ReplayDepth: f.ReplayDepth, WrongBlockSize: r.Events.WrongSize,
		LastCleared: r.lastCleared(f), LastShed: r.ShedAt, Counters: r.N,
	}
	if !r.Phase.Writes() && (st.State == status.Active || st.State == status.CatchingUp) {
		st.State = status.Buffering
	}
	st.LastError = cmp.Or(r.Error.Shown(now, st.State), f.Error.Shown(now, st.State))
	switch s := f.Source; {
	case st.LastError != "" || st.State != status.Pending || s.Binds:
	case !s.LastConnected.IsZero():
		st.LastError = "the publisher at " + s.Endpoint + " is gone"
	case now.Sub(s.Opened) > firstConnectGrace:
		st.LastError = "no publisher answers at " + s.Endpoint
	}
	if r.Tr != nil {
		st.Translator = r.Tr.Stats()
	}
	if st.Unresolved+st.Translator.Orphans > 0 {
		st.Unhealed = r.Events.Heal.Unhealed(now)
	}
	r.addWarnings(&st, f, now)
	return st
}

// Failover records the progress of a slot's latest failover or handover.
type Failover struct {
	Recent   bool   // the current incarnation was inherited, or replaces an inherited one
	Why      string // why the inherited incarnation was replaced
	Kept     *int   // number of adopted blocks; nil = the current incarnation was not adopted
	Resumed  bool   // the stream is live again
	Replayed uint64 // the source's count of replayed batches at that moment
	// When the slot was inherited, the owners responded, the engine's replay ended, and the owners had applied it.
	Begun, Owners, Engine, Applied time.Time
}

// note describes a recent failover, or returns "".
func (f *Failover) note(phase transfer.SlotPhase, now time.Time) string {
	const from = "taken over from another node: "
	switch {
	case !f.Recent || now.Sub(f.Begun) > ReportedFor:
		return ""
	case phase == transfer.Adopting:
		return from + "asking the owners for its blocks"
	case !f.Resumed && f.Kept != nil:
		return fmt.Sprintf("%s%d blocks kept, asking the engine what came since", from, *f.Kept)
	case !f.Resumed:
		return from + "starting over"
	case f.Kept != nil:
		return fmt.Sprintf("%s%d blocks kept, %d batches replayed", from, *f.Kept, f.Replayed)
	case f.Why != "":
		return fmt.Sprintf("%sstarted over (%s), %d batches replayed", from, f.Why, f.Replayed)
	}
	return fmt.Sprintf("%sstarted over, %d batches replayed", from, f.Replayed)
}

// LogFailover logs the duration of each stage of a failover, once Raft has committed Filled.
func (r *Rank) LogFailover(now time.Time) {
	ms := func(from, to time.Time) time.Duration { return to.Sub(from).Round(time.Millisecond) }
	if f := &r.Failover; !f.Begun.IsZero() && !f.Applied.IsZero() {
		r.Out.Log.Info("failover complete", "instance", r.Source.Instance, "rank", r.Reg.Rank, "continued", f.Kept != nil, "took", ms(f.Begun, now),
			"owners", ms(f.Begun, f.Owners), "engine", ms(f.Owners, f.Engine), "applied", ms(f.Engine, f.Applied), "log", ms(f.Applied, now))
	}
}
