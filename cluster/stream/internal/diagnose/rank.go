// Package diagnose derives what users see of ingest: the status of each rank with its warnings and remedies, its
// condition and doubts, its history of losses, and the node's totals. Its inputs are the state of a slot's writer,
// interpreter and sequencer, and the Facts that package stream supplies. Only the loop goroutine uses a Rank.
package diagnose

import (
	"cmp"
	"fmt"
	"time"

	"github.com/kvcluster/kvcluster/indexer/ingest"
	"github.com/kvcluster/kvcluster/indexer/losses"
	"github.com/kvcluster/kvcluster/indexer/translate"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

const (
	// ReportedFor is how long a failover, a loss or an oversized batch is reported.
	ReportedFor = losses.ReportedFor
	// MessageLifetime is how long the status shows any other past event. A lasting fault renews its Message.
	MessageLifetime = time.Minute
)

// Message is a timestamped error or note.
type Message struct {
	Text string
	At   time.Time
}

// Shown returns the text, or "" once it has expired. It does not expire while the stream or rank is stuck.
func (m Message) Shown(now time.Time, stuck bool) string {
	if now.Sub(m.At) > MessageLifetime && !stuck {
		return ""
	}
	return m.Text
}

// Rank is what a slot records for its status, together with pointers to the slot's stages.
type Rank struct {
	LastBatch, LastEvent time.Time // stream.RankStatus describes these and Lag
	Lag                  time.Duration
	// An in-order batch uses none of the fields from here on.
	*ingest.SlotWriter
	Events    *ingest.Interpreter
	Error     Message // the latest error of the current incarnation
	Failover  Failover
	UnknownAt time.Time // when a Dynamo event of an unknown kind or tier was last skipped
	History
	staleness
	doubtHistory
}

// Facts is what a rank's diagnosis needs from its source and stream.
type Facts struct {
	Pending, Active, Stuck bool // the rank's state; Stuck = failed or buffering
	Connected, Mooncake    bool
	LastConnected          time.Time
	Outage                 Outage
	OpenErrorKind          string  // of the error from opening the socket
	Failure, ReplayFailure Failure // of the event socket and of the replay socket
	Counters               *SourceCounters
	Error, Note, Oversized Message
	TopicProblem           string
	ReplayEndpoint         string
}

// Diagnosis has the derived fields of stream.RankStatus.
type Diagnosis struct {
	LastError, ReplaySilent, Oversized, Unhealed string
	UnknownEvents, Gapped, Unusable              string
	ErrorKind                                    string // classifies the cause of a failed or pending stream; "" = none of the listed kinds
	Warnings, Notes                              []string
	Translator                                   translate.Stats
}

// Diagnose returns the rank's problems and their remedies.
func (r *Rank) Diagnose(f *Facts, now time.Time) (d Diagnosis) {
	d.LastError = cmp.Or(r.Error.Shown(now, f.Stuck), f.Error.Shown(now, f.Stuck))
	d.ErrorKind = f.OpenErrorKind
	if f.Pending {
		r.explainPending(&d, f)
	}
	if r.Tr != nil {
		d.Translator = r.Tr.Stats()
	}
	if r.Events.Heal.Unresolved()+d.Translator.Orphans > 0 {
		d.Unhealed = r.Events.Heal.Unhealed(now)
	}
	r.addWarnings(&d, f, now)
	return d
}

// explainPending says why a rank has no connection. Readers of the status take a pending rank with any error for one
// without a publisher, so explainPending adds none while this node may be to blame, or only waits for an engine to
// push.
func (r *Rank) explainPending(d *Diagnosis, f *Facts) {
	endpoint := r.Source.Endpoint
	kind := f.Failure.Kind
	switch binds := catalog.Binds(endpoint); {
	case binds && f.Failure.Err != nil:
		d.LastError = f.Failure.after("this node cannot accept a publisher at " + endpoint)
	case binds:
		return
	case f.Outage.Excused() && !f.LastConnected.IsZero():
		d.LastError = ""
		d.Notes = append(d.Notes, "reconnecting: its ingest node lost the connection while it was overloaded")
		return
	case f.Outage.Excused(), d.LastError != "" && kind == "":
		return
	case kind == OpenFiles:
		d.LastError = f.Failure.after("this node cannot open a socket to " + endpoint)
	case !f.LastConnected.IsZero():
		d.LastError = f.Failure.after("the publisher at " + endpoint + " is gone")
	default:
		d.LastError = f.Failure.after("no publisher answers at " + endpoint)
	}
	d.ErrorKind = kind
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
func (f *Failover) note(phase ingest.SlotPhase, now time.Time) string {
	const from = "taken over from another node: "
	switch {
	case !f.Recent || now.Sub(f.Begun) > ReportedFor:
		return ""
	case phase == ingest.SlotAdopting:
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

// LogFailover logs the duration of each stage of a failover, once Raft has committed CaughtUp.
func (r *Rank) LogFailover(now time.Time) {
	ms := func(from, to time.Time) time.Duration { return to.Sub(from).Round(time.Millisecond) }
	if f := &r.Failover; !f.Begun.IsZero() && !f.Applied.IsZero() {
		r.Out.Log.Info("failover complete",
			"instance", r.Source.Worker,
			"rank", r.Reg.Rank,
			"continued", f.Kept != nil,
			"took", ms(f.Begun, now),
			"owners", ms(f.Begun, f.Owners),
			"engine", ms(f.Owners, f.Engine),
			"applied", ms(f.Engine, f.Applied),
			"log", ms(f.Applied, now))
	}
}
