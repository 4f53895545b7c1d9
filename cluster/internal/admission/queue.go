package admission

import (
	"cmp"
	"slices"
	"time"
)

const (
	// StepEvery is the interval of Queue.Step while any stream is not current.
	StepEvery = 100 * time.Millisecond
	// MaxDebt is the lag at which a backlog is dropped, which bounds the memory that it takes in the engine.
	MaxDebt = 5 * time.Minute

	// ConfirmAfter is how long a stream is watched before it counts as late. That lets a node absorb
	// a burst or a short pause, and lets a ping refute what a clock suggests.
	ConfirmAfter = 3 * StepEvery
	// pauseRate is the share of all streams that may be paused per second.
	pauseRate = 0.5
	// fullShare is the share of late streams that indicates a full node, and not a few slow engines.
	fullShare = 0.05
	// A stream that has not reduced its lag in turnFor yields to the others, because its own path may be slow.
	turnFor = 3 * time.Second
	// awaitFailover is the lag from which a stream is read although it should fail over.
	awaitFailover = 30 * time.Second
)

// State is a stream's place in the queue.
type State uint8

// The states.
const (
	Admitted   State = iota // read without limit
	Paused                  // not read
	CatchingUp              // read with the capacity that the admitted streams leave
)

// Stream is a stream that is not known to be current. The caller sets the first group of fields before each step.
type Stream struct {
	Lag       time.Duration
	Watched   time.Duration // since when it has not been current
	Arriving  bool          // its batches arrive, or the node's load explains why they do not
	Urgent    bool          // a handover waits for it, so it is always read
	FailsOver bool          // another node is about to replay its backlog, so it gets no turn

	State           State
	turnAt, turnLag time.Duration // when it was last seen to gain while CatchingUp, and its lag then
	yielded         time.Duration // when it last lost its turn for not gaining; 0 = never
}

// Late reports whether batches arrive, but not in time.
func (s *Stream) Late(now time.Duration) bool {
	return s.Arriving && s.Lag >= CurrentWithin && s.Confirmed(now)
}

// Confirmed reports whether a ping has had time to refute the lag.
func (s *Stream) Confirmed(now time.Duration) bool { return now-s.Watched >= ConfirmAfter }

// Queue decides which late streams of one loop are read.
type Queue struct {
	pauses  float64       // how many streams may be paused now
	stepped time.Duration // time of the previous step
}

// Load describes the loop around the streams of a step.
type Load struct {
	Streams   int    // all of them, including the current ones
	Level     Level  // of the node
	Turns     int    // the node's limit for catching up
	Shared    *Turns // divides that limit among the loops; nil = this is the only one
	CaughtUp  int    // streams that have finished catching up since the previous step
	Congested bool   // the network is the bottleneck, and not the CPU
}

// Step updates the states, and returns what the loop observes. It reorders streams.
//
// The smallest backlog is read first. That makes the most streams current with the least work, and on a node
// that stays full it leaves the debt with the same streams.
func (q *Queue) Step(now time.Duration, streams []*Stream, load Load) Sample {
	repaying := 0.0
	for _, s := range streams {
		if s.State == CatchingUp && s.Late(now) {
			repaying++
		}
		if s.State == CatchingUp && now-s.turnAt >= turnFor {
			if s.Lag >= s.turnLag {
				s.yielded = now
			}
			s.turnAt = now
			s.turnLag = s.Lag
		}
	}
	slices.SortStableFunc(streams, func(a, b *Stream) int {
		return cmp.Or(cmp.Compare(a.priority(), b.priority()), cmp.Compare(a.Lag, b.Lag))
	})
	elapsed := min(now-q.stepped, time.Second).Seconds()
	q.stepped = now
	level, late := q.pauseLate(now, elapsed, streams, load)
	// Short turns end between two steps, so their number grows for as long as they do. Under congestion such
	// a turn has only emptied its socket, which shows no spare bandwidth.
	turns := q.takeTurns(now, streams, load)
	if load.Turns > 0 && !load.Congested {
		turns += 2 * load.CaughtUp
	}
	for _, s := range streams {
		switch {
		case s.State == Admitted:
			continue
		case !s.Urgent && (turns <= 0 || s.awaitsFailover()):
			s.State = Paused
			level = max(level, Behind)
			continue
		case s.State == Paused:
			s.State = CatchingUp
			s.turnAt = now
			s.turnLag = s.Lag
		}
		turns--
	}
	return Sample{Streams: level, Late: late, Repaying: repaying >= max(1, fullShare*float64(load.Streams))}
}

// takeTurns returns the loop's part of the node's limit. streams is in order.
func (q *Queue) takeTurns(now time.Duration, streams []*Stream, load Load) int {
	most := min(load.Turns, mostTurns(load.Streams))
	if load.Shared == nil {
		return most
	}
	var claims []claim
	for _, s := range streams {
		if len(claims) < most && s.State != Admitted && (s.Urgent || !s.awaitsFailover()) {
			claims = append(claims, claim{priority: s.priority(), since: now - s.Lag})
		}
	}
	return load.Shared.take(q, now, claims, load.Turns)
}

func (s *Stream) awaitsFailover() bool { return s.FailsOver && s.Lag < awaitFailover }

// Spare returns how many current streams a starved node pauses after this step, to free bandwidth for its links. It
// keeps a quarter of them, because only a current stream can be handed over.
func (q *Queue) Spare(current, all int) int {
	n := max(0, min(int(q.pauses), current-(all+3)/4))
	q.pauses -= float64(n)
	return n
}

// priority orders streams before their lag does; the lowest is first.
func (s *Stream) priority() time.Duration {
	if s.Urgent {
		return -1
	}
	return s.yielded
}

// pauseLate pauses some of the admitted streams that are late, beginning with the last. It reports whether any is late.
func (q *Queue) pauseLate(now time.Duration, elapsed float64, streams []*Stream, load Load) (Level, bool) {
	all := float64(load.Streams)
	admitted := all
	late := 0.0
	for _, s := range streams {
		if s.State != Admitted {
			admitted--
		}
	}
	q.pauses = min(q.pauses, 1) + elapsed*pauseRate*all
	for _, s := range slices.Backward(streams) {
		if s.State != Admitted || !s.Late(now) {
			continue
		}
		late++
		if q.pauses >= 1 && !s.Urgent {
			s.State = Paused
			q.pauses--
		}
	}
	if late >= max(2, fullShare*admitted) {
		return Full, true
	}
	return Clear, late > 0
}
