package stream

import (
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/admission"
)

// applyWithin bounds the wait for the replicas. One that takes longer reports its own backlog.
const applyWithin = 2 * admission.MarkFrom

// LateFlow is a stream that is too far behind its engine, here or at a replica.
type LateFlow struct {
	Owner  FlowOwner
	Lag    time.Duration
	Paused bool

	stream   *Flow
	caughtUp time.Duration // when it was first seen not to be behind here; 0 = it is
	written  uint64        // the loop's frames at that time
}

// updateLate lists the streams that are behind, and those whose backlog is still on its way to the replicas. A stream
// catches up faster than its engine publishes, so a short delay of its frames can hide much older events.
func (l *IntakeLoop) updateLate(now time.Duration) {
	kept := l.late[:0]
	if len(l.late) > 0 {
		written, applied := l.cfg.Frames()
		for _, x := range l.late {
			if x.caughtUp == 0 {
				x.caughtUp = now
				x.written = written
				x.Paused = false
			}
			if !x.stream.Behind() && applied < x.written && now-x.caughtUp < applyWithin {
				kept = append(kept, x)
			}
		}
	}
	clear(l.late[len(kept):])
	for _, w := range l.watches {
		if w.behind {
			kept = append(kept, LateFlow{Owner: w.stream.owner, Lag: w.Lag, Paused: w.paused, stream: w.stream})
		}
	}
	l.late = kept
}
