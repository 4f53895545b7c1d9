package ingest

import (
	"github.com/kvcluster/kvcluster/indexer/cpucache"
)

// Sequencer decides what a stream does with each live batch, replay reply and timeout. It detects gaps, duplicates and
// engine restarts, and directs the replays that recover from them. An "engine run" is the time between two starts of
// the engine, in which its sequence numbers rise. The zero value is idle.
//
// The caller passes each input to a method, with the StreamFacts that only the caller knows, and carries out the
// returned Step. A Sequencer is pure: it has no I/O, clocks or locks, and knows no slot. sequencelive.go decides on
// live batches, sequencereplay.go on replies, and sequencephase.go has the phases. DESIGN.md has the rules.
type Sequencer struct {
	Phase    StreamPhase    // changed only by Become
	Cursor   StreamCursor   // unset before the first batch and after Clear
	Endpoint EndpointHealth // health of the replay endpoint
	History  History        // whether batches from before the first applied one are missing
	Answer   ReplayProgress // progress of the open replay request; reset by Become
	// Broken is true if the cursor's connection has closed and the engine run has not been proved since.
	Broken bool
	// Gapped is true if the slots have kept their blocks across missing batches, until a dump is loaded.
	Gapped bool
	Base   uint64 // the batch at which the stream began; valid if History is short, deferred or refilling
	// Arrived is the latest live batch of this connection. first is the lowest live batch that the connection has
	// delivered in this engine run.
	Arrived OptionalSeq
	first   uint64

	floor          uint64      // the batch after the last one of this run that cannot be replayed
	from           uint64      // where a stream without a cursor resumes; at least floor
	hole           OptionalSeq // a response jumped after this batch; a second jump is a hole in the engine's buffer
	unread         OptionalSeq // a live batch that could not be decoded, and that the replay must deliver
	attempts       int         // consecutive requests without progress
	requestedAgain bool        // the one extra replay for an unexpected live batch has been requested
}

// OptionalSeq is an optional sequence number.
type OptionalSeq struct {
	Set bool
	Seq uint64
}

// StreamCursor is the latest batch that was applied (rule T3).
type StreamCursor struct {
	Set, Inherited bool // Inherited: only the upper 48 bits of Digest are known
	Seq, Digest    uint64
}

// Is reports whether a payload with this digest is the cursor's batch.
func (c StreamCursor) Is(digest uint64) bool {
	return c.Digest == digest || c.Inherited && (c.Digest^digest)>>16 == 0
}

// EndpointHealth is the health of the replay endpoint. In EndpointSilent and all later states, the stream acts as if it had none.
type EndpointHealth uint8

// The states of the replay endpoint.
const (
	EndpointUsable     EndpointHealth = iota
	EndpointUnanswered                // the latest request got no response
	EndpointSilent                    // a replay failed without any response to its last request; lasts until a check gets one
	EndpointFailed                    // the latest replay failed for another reason; lasts until the next batch, check or connection
	EndpointSpared                    // the stream was cleared twice in quick succession; lasts until the next batch or check
)

// Mute reports whether the latest request got no response.
func (e EndpointHealth) Mute() bool { return e == EndpointUnanswered || e == EndpointSilent }

// History records whether the stream has seen all batches of the engine run.
type History uint8

// The values of History.
const (
	HistoryComplete  History = iota // the stream began at batch 0
	HistoryLate                     // the earlier batches are no longer available
	HistoryShort                    // the replay failed, so the earlier batches may become available later
	HistoryDeferred                 // the earlier batches will be requested soon; the endpoint was spared
	HistoryRefilling                // the stream was cleared to replay the earlier batches, and has applied no batch since
)

// ReplayProgress is the progress of the response to the open replay request.
type ReplayProgress struct {
	Stage ReplayStage
	last  uint64 // the latest batch in the response; valid from ReplayBegun on
}

// ReplayStage is how far a response has progressed.
type ReplayStage uint8

// The stages.
const (
	ReplayUnheard    ReplayStage = iota // no reply yet
	ReplayHeard                         // replies have arrived, but not the expected first one
	ReplayBegun                         // the response has delivered the cursor's batch, if there is a cursor
	ReplayProgressed                    // the response has moved the cursor
)

// ReplayFailure is the reason why a replay did not deliver the requested batches.
type ReplayFailure uint8

// The failures.
const (
	FailureNoReply      ReplayFailure = iota // no response, or the response stopped midway
	FailureEmpty                             // the engine has no batch at or after the cursor
	FailureStartedLate                       // the response begins after the cursor
	FailureHole                              // a batch in the middle is permanently missing
	FailureEndedEarly                        // the response ends before the buffered live batches begin
	FailureOtherContent                      // the cursor's batch has other content, so the engine has restarted
	FailureUnreachable                       // the endpoint cannot be used
	FailureTooLarge                          // a batch exceeds the message limit
)

// String is the metric label.
func (f ReplayFailure) String() string {
	return [...]string{"silent", "empty", "started_late", "hole", "ended_early", "other_content", "unreachable", "oversized"}[f]
}

// ClearCause is the reason why a worker's blocks are cleared.
type ClearCause uint8

// The causes. For CauseUnproved and all later ones, the engine may still hold the blocks.
const (
	CauseRestart     ClearCause = iota // a new engine run was detected
	CauseConflict                      // two publishers share a topic and rank
	CauseRefill                        // older batches can be replayed now
	CauseFailover                      // an inherited incarnation cannot be continued
	CauseUnproved                      // the engine run may be the same, but nothing proves it
	CauseGap                           // batches of this run cannot be replayed
	CauseUnreadable                    // a batch or event that may remove blocks cannot be read
	CauseOversized                     // a batch exceeds the message limit
	CauseCacheGroups                   // the blocks were indexed before the engine's cache groups were known
	CauseRefused                       // too many engine hashes contradict each other
	NumClearCauses   = iota
)

// String is the metric label.
func (c ClearCause) String() string {
	return [...]string{"restart", "conflict", "backfill", "failover", "unproved", "gap", "unreadable", "oversized", "cache_groups", "refused"}[c]
}

// Loss reports whether the engine run is provably the same, so that rule T6 applies.
func (c ClearCause) Loss() bool { return c >= CauseGap && c <= CauseOversized }

// StreamFacts holds the inputs to a decision that only the caller knows.
type StreamFacts struct {
	Endpoint bool // a replay endpoint is registered
	Dumps    bool // that endpoint can dump the engine's cache, and the stream has only one engine run
	Attempts int  // limit of consecutive requests without progress
	Keep     bool // the loss policy keeps the blocks
	Hurried  bool // the stream was cleared within the restart backoff
	// Held is the oldest buffered live batch. Overflowed is true if a full buffer has dropped earlier ones.
	Held       OptionalSeq
	Overflowed bool
	// Pushed is true if engines connect to this node. Opened is true if an engine has connected since the cursor's
	// batch. Replaced is true if one engine has connected and one has disconnected since that batch.
	Pushed, Opened, Replaced bool
}

// Fate is the decision on the current batch.
type Fate uint8

// The fates.
const (
	FatePostpone Fate = iota // the caller buffers a live batch and retries it later, or ignores a reply
	FateApply                // the caller decodes the batch, and calls Advance or OnUnreadable
	FateRepeat               // the batch is a duplicate
	FateProof                // the batch matches the cursor's, which proves that the engine run is the same
)

// Step lists the actions that the caller must carry out. If Event or Ask is set, the open request ends.
type Step struct {
	Event    StreamEvent // the transition that was taken; 0 = none
	Ask      bool        // request a replay from RequestFrom
	Fate     Fate        // the decision on the batch that was passed in
	Failed   bool        // the replay has failed, and Failure has the reason
	Failure  ReplayFailure
	Bypassed bool // the stream continues Gapped, which the owners must learn before the next batch
	// If Why is set, the caller clears the slots for Cause and drops the buffered batches before Next. It
	// then reopens the subscription if Resubscribe is set, and calls Sequencer.Start.
	Why         string
	Cause       ClearCause
	Next        uint64
	Resubscribe bool
}

func (s Step) failed(f ReplayFailure) Step {
	s.Failed = true
	s.Failure = f
	return s
}

// DigestWindow is the number of recent batches whose digests a stream keeps, at 2 KiB per stream. Within
// this window, the content distinguishes a duplicate batch from an engine restart.
const DigestWindow = 256

// Digests is a ring buffer with the payload digests of a stream's latest consecutive batches.
type Digests struct {
	ring []uint64 // indexed by sequence modulo DigestWindow; allocated on first use
	next uint64   // the latest sequence plus 1
	n    int      // number of valid entries, which precede next
}

// Reset forgets all batches.
func (d *Digests) Reset() { d.n = 0 }

// Add records a batch. A jump of the sequence forgets the earlier ones.
func (d *Digests) Add(seq, digest uint64) {
	if d.ring == nil {
		d.ring = make([]uint64, DigestWindow)
	}
	if d.n > 0 && seq != d.next {
		d.n = 0
	}
	d.ring[seq%DigestWindow] = digest
	d.next = seq + 1
	d.n = min(d.n+1, DigestWindow)
}

// Get returns the digest of a recent batch.
func (d *Digests) Get(seq uint64) (digest uint64, ok bool) {
	if back := d.next - seq; back == 0 || back > uint64(d.n) {
		return 0, false
	}
	return d.ring[seq%DigestWindow], true
}

// Prefetch loads the entry that the next Add writes.
func (d *Digests) Prefetch() {
	if d.ring != nil {
		cpucache.Prefetch(&d.ring[d.next%DigestWindow])
	}
}
