package ingest

import (
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster/ingest/internal/dump"
	"github.com/kvcluster/kvcluster/cluster/ingest/internal/sequence"
	"github.com/kvcluster/kvcluster/cluster/internal/admission"
)

// replayQueue is a loop's admission queue for full replays, which request an engine's whole buffer. A node that starts
// with many engines makes many such requests. An engine sends its buffer at once and silently drops the replies
// that are not read in time, so all responses must fit into the sockets' read-ahead budget. The number of
// concurrent full replays is therefore turnBytes divided by the largest recent response.
//
// Replays from the cursor wait only while the node is behind.
type replayQueue struct {
	admitted func() int // the limit that the node's load and memory allow
	running  int        // replays that have a turn
	size     int64      // estimated bytes per response: a decaying maximum
	waiting  []*replay  // next one first; may contain abandoned replays
}

// maxTurn limits the duration of a turn, so that an endless response cannot block the other replays.
const maxTurn = 15 * time.Second

const (
	// turnBytes is the memory budget for all concurrent full replays of a loop.
	turnBytes = 256 << 20
	// initialResponseSize is the assumed size of a response until one is measured: vLLM's 10,000 buffered
	// batches, of 3 KiB each.
	initialResponseSize = 32 << 20
	minTurns            = 4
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
	return int(min(max(turnBytes/max(t.size, 1), minTurns), maxTurns))
}

// admittedReplays returns this loop's part of the full replays that the node has the capacity and the memory for.
func (l *loop) admittedReplays() int {
	n := l.intake.Limit(admission.Replay)
	if u := l.m.Usage(); u.Budget > 0 {
		n = min(n, max(1, int(int64(dump.Allowance(u))/max(l.replays.size, 1))/l.cfg.Loops))
	}
	return n
}

// wait queues a replay. Its request is sent when it gets a turn, which may be immediately.
func (t *replayQueue) wait(r *replay) {
	r.turn = waitsForTurn
	if r.st.Phase == sequence.Joining && r.st.Cursor.Set { // it continues an earlier response, and is usually short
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
			t.size = max(r.bytes, t.size-t.size/8)
		}
		t.next()
	}
}

func (t *replayQueue) next() {
	for len(t.waiting) > 0 && t.running < min(t.limit(), t.admitted()) {
		r := t.waiting[0]
		t.waiting[0] = nil
		t.waiting = t.waiting[1:]
		if r.turn != waitsForTurn {
			continue
		}
		t.running++
		r.turn = hasTurn
		r.sendRequest()
	}
}
