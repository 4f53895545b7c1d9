package sequence

// Stream is the state of one sequence of batches.
type Stream struct {
	Phase    Phase
	Cursor   Cursor
	Endpoint Endpoint
	History  History
	Answer   Answer
	// Broken: the cursor's connection is gone, and the engine run has not been proved since.
	Broken bool
	Base   uint64 // Short, Deferred, Refilling: the batch at which the stream began
	// Arrived is the latest live batch of this connection, and first its lowest of this engine run.
	Arrived Mark
	first   uint64

	floor      uint64 // first batch of this run after the last one that cannot be replayed
	from       uint64 // where a stream without a cursor resumes; at least floor
	hole       Mark   // a response jumped after this batch; a second jump is a hole in the engine's buffer
	unread     Mark   // a live batch that could not be decoded, and that the replay must bring
	attempts   int    // requests in a row without progress
	askedAgain bool   // the one extra replay for an unexpected live batch has been requested
}

// Mark is a sequence number, or none.
type Mark struct {
	Set bool
	Seq uint64
}

// Cursor is the latest batch that was applied (rule T3).
type Cursor struct {
	Set, Inherited bool // Inherited: only the upper 48 bits of Digest are known
	Seq, Digest    uint64
}

// Is reports whether a payload's digest is the cursor's.
func (c Cursor) Is(digest uint64) bool {
	return c.Digest == digest || c.Inherited && (c.Digest^digest)>>16 == 0
}

// Endpoint is the condition of the replay endpoint. From Silent on the stream acts as if it had none.
type Endpoint uint8

// The conditions.
const (
	Usable     Endpoint = iota
	Unanswered          // the latest request got no response
	Silent              // nor did a whole replay; lasts until a check gets one
	Failed              // the latest replay failed otherwise; lasts until the next batch, check or connection
	Spared              // the stream was cleared twice in quick succession; lasts until the next batch or check
)

// Mute reports whether the latest request got no response.
func (e Endpoint) Mute() bool { return e == Unanswered || e == Silent }

// History says whether the stream has seen all batches of the engine run.
type History uint8

// The histories.
const (
	Complete  History = iota
	Late              // the earlier batches are gone
	Short             // they may be had later, because the replay failed
	Deferred          // they will be requested soon, because the endpoint was Spared
	Refilling         // the stream was cleared to replay them, and has had no batch since
)

// Answer is the progress of the open request.
type Answer struct {
	Stage Stage
	last  uint64 // batch, from Begun on
}

// Stage is how far a response has come.
type Stage uint8

// The stages.
const (
	Unheard    Stage = iota
	Heard            // no reply was the expected first one
	Begun            // it has shown the cursor's batch, if there is a cursor
	Progressed       // it has moved the cursor
)

// Failure says why a replay did not bring what it was asked for.
type Failure uint8

// The failures. ingest.ReplayEnd describes all but the last, in this order.
const (
	NoReply Failure = iota
	Empty
	StartedLate
	Hole
	EndedEarly
	OtherContent
	Unreachable
	TooLarge
)

// String is the metric label.
func (f Failure) String() string {
	return [...]string{"silent", "empty", "started_late", "hole", "ended_early", "other_content", "unreachable", "oversized"}[f]
}

// Cause says why a worker's blocks are cleared.
type Cause uint8

// The causes. From Unproved on, the engine may still hold the blocks.
const (
	Restart    Cause = iota // another engine run has shown itself
	Conflict                // two publishers share a name
	Refill                  // older batches can be replayed now
	Failover                // an inherited incarnation cannot be continued
	Unproved                // the engine run may be the same, but nothing proves it
	Gap                     // batches of this run cannot be replayed
	Unreadable              // a batch or event that may remove blocks cannot be read
	Oversized               // a batch exceeds the message limit
	NumCauses  = iota
)

// String is the metric label.
func (c Cause) String() string {
	return [...]string{"restart", "conflict", "backfill", "failover", "unproved", "gap", "unreadable", "oversized"}[c]
}

// Loss reports whether the engine run is provably the same, so that rule T6 applies.
func (c Cause) Loss() bool { return c >= Gap }

// Facts is what the caller knows besides the Stream.
type Facts struct {
	Endpoint bool // a replay endpoint is registered
	Attempts int  // limit of requests without progress
	Keep     bool // a loss keeps the blocks
	Hurried  bool // the stream was cleared a moment ago
	// Held is the oldest buffered live batch. Overflowed: a full buffer has dropped earlier ones.
	Held       Mark
	Overflowed bool
	// Pushed: engines connect to this node. Since the cursor's batch, one has connected (Opened),
	// or one has connected and one has left (Replaced).
	Pushed, Opened, Replaced bool
}

// Fate is what becomes of the batch at hand.
type Fate uint8

// The fates.
const (
	Postpone Fate = iota // a live batch is judged again later, and a reply is ignored
	Apply                // the caller decodes it, and calls Advance or OnUnreadable
	Repeat               // it was applied before
	Proof                // it is the cursor's batch
)

// Step is what the caller has to do. An Event or Ask ends the open request.
type Step struct {
	Event   Event
	Ask     bool // request a replay from RequestFrom
	Fate    Fate
	Failed  bool
	Failure Failure
	// Why, if set, clears the slots for Cause and drops buffered batches before Next. The caller
	// then calls Stream.Start, after it has opened the subscription again if Resubscribe is set.
	Why         string
	Cause       Cause
	Next        uint64
	Resubscribe bool
}

func (s Step) failed(f Failure) Step {
	s.Failed, s.Failure = true, f
	return s
}
