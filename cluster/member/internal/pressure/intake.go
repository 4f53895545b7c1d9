package pressure

import (
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster/control"
	"github.com/kvcluster/kvcluster/cluster/internal/admission"
	"github.com/kvcluster/kvcluster/cluster/stream"
)

// idleAfter is the silence after which a source counts as idle.
const idleAfter = 10 * time.Second

// Intake describes this node's streams and load to the leader.
func (m *Monitor) Intake() control.Intake {
	own := m.own.Pressure()
	in := control.Intake{Utilization: m.deps.Utilization(), Queued: own.Queued, Throttled: own.Throttled}
	streams := m.streams.Load()
	if streams == nil {
		return in
	}
	in.Unreachable = streams.unreachable()
	in.Loading = streams.node.Ingest().Loading()
	in.Replayed = streams.node.Ingest().ReplayedBytes()

	sources := streams.node.Ingest().Status()
	idleSince := time.Now().Add(-idleAfter)
	in.Sources = make([]control.SourceIntake, len(sources))
	for i, s := range sources {
		in.Sources[i] = control.SourceIntake{
			ID:       s.ID,
			Bytes:    s.Counters.Bytes,
			Waiting:  s.Waiting,
			Fixed:    !s.Movable || s.Waiting && s.OutrunsReplay,
			NoReplay: slices.ContainsFunc(s.Ranks, replaySilent),
			Idle:     s.Opened.Before(idleSince) && s.LastMessage.Before(idleSince),
		}
		if s.Waiting && own.Level > admission.Clear {
			in.Behind = true
		}
	}
	return in
}

func replaySilent(r stream.RankStatus) bool { return r.ReplaySilent != "" }
