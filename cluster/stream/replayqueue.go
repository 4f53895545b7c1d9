package stream

import (
	"math"
	"slices"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/indexer/ingest"
	"github.com/kvcluster/kvcluster/indexer/ingest/dump"
)

// replayQueue is a loop's queue of full replays, which request an engine's whole buffer. A replay sends its request
// only when it gets a turn.
//
// A node that starts with many engines makes many such requests. An engine sends its buffer at once, and silently drops
// the replies that are not read in time, so all responses must fit into the sockets' read-ahead budget. The number of
// turns is therefore turnBytes divided by the size of the largest recent response.
//
// A replay from the cursor is normally short, and needs no turn; see replay.mustQueue.
type replayQueue struct {
	node    *replayTurns      // shared by all loops; a replay needs a turn there too
	post    func(func()) bool // runs a function on the loop
	running int               // replays that have a turn
	waiting []*replay         // next one first; may contain abandoned replays
}

// maxTurn limits the duration of a turn, so that an endless response cannot block the other replays.
const maxTurn = 15 * time.Second

const (
	// turnBytes is the memory budget for all concurrent full replays of a loop.
	turnBytes = 256 << 20
	minTurns  = 4
	// maxTurns limits concurrency while responses are small, because the next one may be large.
	maxTurns = 128
)

// turn is the state of a replay or a handover in its queue.
type turn uint8

const (
	noTurn    turn = iota
	needsTurn      // a full replay that is not connected yet
	waitsForTurn
	hasTurn
)

// limit returns how many full replays may run concurrently.
func (t *replayQueue) limit() int {
	return int(min(max(turnBytes/max(t.node.responseSize(), 1), minTurns), maxTurns))
}

// wait queues a replay. Its request is sent when it gets a turn, which may be immediately.
func (t *replayQueue) wait(r *replay) {
	r.turn = waitsForTurn
	if r.st.Phase == ingest.StreamJoining && r.st.Cursor.Set { // it continues an earlier response, and is usually short
		t.waiting = slices.Insert(t.waiting, 0, r)
	} else {
		t.waiting = append(t.waiting, r)
	}
	t.next()
}

// release ends a replay's turn, or removes it from the queue.
func (t *replayQueue) release(r *replay) {
	had := r.turn == hasTurn
	r.turn = noTurn
	if had {
		t.running--
		if r.bytes > 0 || r.ended {
			t.node.measure(r.bytes)
		}
		t.node.release()
		t.next()
	}
}

// next starts waiting replays for as long as both the loop and the node have a free turn.
func (t *replayQueue) next() {
	for t.wantsTurn() && t.node.take(t) {
		t.start()
	}
}

// onTurn receives a turn that replayTurns has granted after a wait. It returns the turn if no replay needs it any more.
func (t *replayQueue) onTurn() {
	if !t.wantsTurn() {
		t.node.release()
		return
	}
	t.start()
	t.next()
}

// wantsTurn drops the abandoned replays at the head of the queue, and reports whether the loop can start another.
func (t *replayQueue) wantsTurn() bool {
	for len(t.waiting) > 0 && t.waiting[0].turn != waitsForTurn {
		t.pop()
	}
	return len(t.waiting) > 0 && t.running < t.limit()
}

func (t *replayQueue) pop() *replay {
	r := t.waiting[0]
	t.waiting[0] = nil
	t.waiting = t.waiting[1:]
	return r
}

func (t *replayQueue) start() {
	r := t.pop()
	t.running++
	r.turn = hasTurn
	r.sendRequest()
}

// initialResponseSize is the assumed size of a response until one is measured: vLLM's 10,000 buffered
// batches, of 3 KiB each.
const initialResponseSize = 32 << 20

// replayTurns keeps the responses of the queued replays of all loops within the node's memory budget. One replay may
// always run, however large it is. Loops that wait get the free turns in rotation. It is safe for concurrent use.
type replayTurns struct {
	allowance func() uint64 // returns the bytes that all responses may take; constant

	mu      sync.Mutex
	running int            // turns that are in use, or posted to a loop
	size    int64          // estimated bytes per response: a decaying maximum
	waiting []*replayQueue // next one first
}

// replayAllowance returns the bytes that the responses of all queued replays may take.
func (m *Manager) replayAllowance() uint64 {
	u := m.Usage()
	if u.Budget == 0 {
		return math.MaxUint64 // only the loops' own limits apply
	}
	return dump.Allowance(u, m.cfg.Loops)
}

func (t *replayTurns) responseSize() int64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.size
}

// measure records the size of a response.
func (t *replayTurns) measure(bytes int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.size = max(bytes, t.size-t.size/8)
}

// take gives a loop a turn, and returns true, if one is free and no loop is waiting. Otherwise it queues the loop,
// which later gets its turn through replayQueue.onTurn.
func (t *replayTurns) take(q *replayQueue) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.waiting) == 0 && t.hasHeadroomLocked() {
		t.running++
		return true
	}
	if !slices.Contains(t.waiting, q) {
		t.waiting = append(t.waiting, q)
	}
	t.grantLocked() // memory may have become free
	return false
}

// release ends a turn.
func (t *replayTurns) release() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.running--
	t.grantLocked()
}

func (t *replayTurns) hasHeadroomLocked() bool {
	return t.running == 0 || uint64(t.running+1)*uint64(t.size) <= t.allowance()
}

// grantLocked passes free turns to the loops that have waited longest.
func (t *replayTurns) grantLocked() {
	for len(t.waiting) > 0 && t.hasHeadroomLocked() {
		q := t.waiting[0]
		t.waiting = t.waiting[1:]
		if q.post(q.onTurn) {
			t.running++
		}
	}
}
