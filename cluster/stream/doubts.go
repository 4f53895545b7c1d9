package stream

import (
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/ingest"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// doubtReport is the state of a slot's report to the catalog. ingest.OpenDoubts describes the mechanism.
type doubtReport struct {
	wanted   catalog.Doubts // as of the latest tickDoubts
	open     catalog.Doubts // the slot's own record at that time; wanted may report some of these as events_lost
	proposal proposal
	endedAt  time.Time // when tickDoubts first saw that the slot waits for an incarnation; zero = it has one
}

// tickDoubts proposes the slot's doubts if they differ from the catalog's, one command at a time.
func (sl *slot) tickDoubts(now time.Time) {
	s := sl.src
	l := s.loop
	if sl.justEnded(now) {
		return
	}
	want := sl.Reg.Reported
	if sl.Phase != ingest.SlotAdopting && sl.Phase != ingest.SlotUnproved {
		want = sl.report.ReviewDoubts(sl.hasReplayEndpoint(), now)
		sl.DoubtsCommitted = want&^sl.Reg.Reported == 0
	}
	sl.doubts.open = sl.Doubts.All()
	if want != sl.doubts.wanted {
		sl.doubts.wanted = want
		s.markDirty()
	}
	if want == sl.Reg.Reported || sl.Reg.Incarnation == 0 {
		return
	}
	command := state.SetDoubts{Worker: s.spec.Worker, Rank: sl.rank, Incarnation: sl.Reg.Incarnation, AssignmentEpoch: s.epoch, Doubts: want}
	l.propose(&sl.doubts.proposal, command, l.cfg.RetryMax, func(done func(error)) { l.m.deps.Log.SetDoubts(command, done) }, nil)
}

// hastenDoubts is called after each batch. It schedules the source for the next tick if the batch has raised a doubt,
// or if the slot is healing and its orphans may raise one. A loop with many streams visits a flowing source so rarely
// that the doubt would otherwise be reported later than the staleness bound allows.
func (sl *slot) hastenDoubts() {
	if sl.Doubts.All()&^sl.doubts.open != 0 {
		sl.src.markDirty()
	} else if sl.heal.Active() {
		sl.src.loop.schedule.add(sl.src, 0)
	}
}

// justEnded reports whether the slot's incarnation has ended less than a tick ago. Its doubts are not proposed
// meanwhile, because that Raft command would only delay the one that begins the next incarnation.
func (sl *slot) justEnded(now time.Time) bool {
	d := &sl.doubts
	if sl.Phase.Writes() || sl.Phase == ingest.SlotAdopting {
		d.endedAt = time.Time{}
		return false
	}
	if d.endedAt.IsZero() {
		d.endedAt = now
	}
	return now.Sub(d.endedAt) < sl.src.loop.cfg.Tick
}

// unknownIn reports whether the decoder has skipped events that may have changed any block. An engine's store to an
// unknown medium is only an unusable store.
func (sl *slot) unknownIn(skipped event.SkipCounts) bool {
	return skipped[event.SkipUnknownTag] > 0 || sl.Dumps && skipped[event.SkipMedium] > 0
}

// doubtSkipped raises the doubts that follow from the events that the decoder has skipped in a batch or a dump.
func (sl *slot) doubtSkipped(skipped event.SkipCounts) {
	if sl.unknownIn(skipped) {
		sl.Doubts.Raise(catalog.DoubtUnknownEvents, indexer.AllTiers.Mask())
	}
	if sl.Reg.DynamoPublisher != 0 && skipped[event.SkipIgnored] > 0 { // Dynamo's ignored events belong to a Mamba group
		sl.Doubts.Set(catalog.DoubtUntrackedGroup, true)
	}
}

// doubtsCommitted proposes any change of the slot's doubts, and reports whether the catalog has all of them. A stream
// that is catching up must keep responses marked until then, or a wrong score would be neither marked nor in doubt.
func (sl *slot) doubtsCommitted(now time.Time) bool {
	sl.tickDoubts(now)
	return sl.doubts.wanted&^sl.Reg.Reported == 0
}

// doubtsCommitted reports the same for all of a source's slots.
func (s *source) doubtsCommitted(now time.Time) bool {
	committed := true
	for _, sl := range s.slots {
		committed = sl.doubtsCommitted(now) && committed // each call also proposes
	}
	return committed
}

// doubtsSettled reports whether no change of the slot's doubts is pending.
func (sl *slot) doubtsSettled() bool {
	committed := sl.doubts.wanted == sl.Reg.Reported
	return committed && !sl.report.DoubtsLinger() && !sl.inspection.imminent
}
