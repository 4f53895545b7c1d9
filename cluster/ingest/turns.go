package ingest

import (
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster/ingest/internal/sequence"
)

// turns bounds the memory of replays that ask for all that an engine has kept, as a start
// over many engines does. An engine sends its whole buffer at once and silently drops what
// is not taken, so answers must fit the read-ahead budget of the sockets. That limits how
// many of them are under way: as many as fit by the size of the largest lately. Replays that
// bring what was missed since a cursor never wait.
type turns struct {
	running int
	size    int64     // of one answer
	waiting []*replay // in order; some have been abandoned since
}

// maxTurn is the longest turn: an answer that never ends must not hold up the others.
const maxTurn = 15 * time.Second

const (
	// turnBytes is what all answers of a loop may take together.
	turnBytes = 256 << 20
	// firstSize is taken for the size of an answer before any has come: 10,000 batches, as
	// many as vLLM keeps, of 3 KiB.
	firstSize = 32 << 20
	// maxTurns is for answers that are small: the next may be large.
	minTurns, maxTurns = 4, 128
)

type turn uint8

const (
	noTurn    turn = iota
	needsTurn      // not connected yet
	waitsForTurn
	hasTurn
)

func (t *turns) most() int {
	return int(min(max(turnBytes/max(t.size, 1), minTurns), maxTurns))
}

// wait has the replay asked for when it is its turn, which may be now.
func (t *turns) wait(r *replay) {
	r.turn = waitsForTurn
	if r.st.Phase == sequence.Joining && r.st.Cursor.Set { // the rest of an answer: often only what was published meanwhile
		t.waiting = slices.Insert(t.waiting, 0, r)
	} else {
		t.waiting = append(t.waiting, r)
	}
	t.next()
}

// over ends the turn of a replay, or its waiting.
func (t *turns) over(r *replay) {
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

func (t *turns) next() {
	for len(t.waiting) > 0 && t.running < t.most() {
		r := t.waiting[0]
		t.waiting[0] = nil
		t.waiting = t.waiting[1:]
		if r.turn != waitsForTurn {
			continue
		}
		t.running++
		r.turn = hasTurn
		r.ask()
	}
}
