package adapt

import (
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/sink"
)

// Sink completes the writer of an event loop.
func Sink(w indexer.Writer) sink.Writer {
	if complete, ok := w.(sink.Writer); ok {
		return complete
	}
	local := sink.Local{CompleteWriter: Writer(w)}
	return &olderSink{
		Local:   local,
		pacer:   Or[pacer](w, local),
		reacher: Or[reacher](w, local),
		holder:  Or[holder](w, local),
	}
}

type pacer interface{ CoalescePeriod() time.Duration }

type holder interface{ Holding() bool }

type reacher interface {
	Reach(indexer.GroupID, indexer.Slot) func() bool
}

type olderSink struct {
	sink.Local
	pacer   pacer
	reacher reacher
	holder  holder
}

func (s *olderSink) CoalescePeriod() time.Duration { return s.pacer.CoalescePeriod() }

func (s *olderSink) Holding() bool { return s.holder.Holding() }

func (s *olderSink) Reach(g indexer.GroupID, slot indexer.Slot) func() bool {
	return s.reacher.Reach(g, slot)
}
