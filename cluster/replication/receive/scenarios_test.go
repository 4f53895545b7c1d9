package receive

import (
	"errors"
	"fmt"
	"testing"

	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/indexer"
)

// scenarios lists the situations that an owner must handle. Each returns the first violation that it finds.
var scenarios = map[string]func(w *world) error{
	"open and write":                openAndWrite,
	"ack after apply":               ackAfterApply,
	"closed replicas take nothing":  closedReplicas,
	"old epoch":                     oldEpoch,
	"dump at the fence":             dumpAtFence,
	"session change":                sessionChange,
	"silence":                       silence,
	"resync during a query":         resyncDuringQuery,
	"open after apply":              openAfterApply,
	"fault during a resync":         faultDuringResync,
	"fault of an open replica":      faultOfOpenReplica,
	"reopen":                        reopen,
	"adopt waits":                   adoptWaits,
	"failover by resync waits":      failoverByResync,
	"purge waits":                   purgeWaits,
	"fault report is retried":       faultReportRetried,
	"malformed message":             malformedMessage,
	"dumps of what is not open":     dumpNotOpen,
	"local replicas":                localReplicas,
	"failover from this node":       failoverFromThisNode,
	"failover to this node":         failoverToThisNode,
	"fenced by the log":             fencedByTheLog,
	"a peer is forgotten":           peerForgotten,
	"successive incarnations":       successiveIncarnations,
	"dump in chunks":                dumpInChunks,
	"dump limit reached":            dumpLimitReached,
	"large dumps on a full node":    largeDumpsOnAFullNode,
	"repeated position":             refusedAtARepeatedPosition,
	"carried on":                    carriedOn,
	"carried on by another":         carryToRestartedOwner,
	"cursor behind a lapse":         cursorAfterLapse,
	"cursor of another ingest node": cursorOfNewIngestNode,
	"cursor during a resync":        cursorDuringResync,
	"cursor during a local resync":  cursorDuringLocalResync,
	"two writers change places":     swapIngestNodes,
	"faulty frame of bad format":    badFormat,
	"wait for a fence that comes":   fenceComesLater,
}

func TestScenarios(t *testing.T) {
	for name, run := range scenarios {
		t.Run(name, func(t *testing.T) {
			if err := inWorld(t, run); err != nil {
				t.Error("violation:", err)
			}
		})
	}
}

// opened starts a sender with one slot, whose replicas of partitions 0 and 5 are open and have content.
func opened(w *world) (*sender, *stream, error) {
	a := w.start("a")
	s := newStream(3, 10, 4)
	a.send(wire.AppendOpen(nil, s.SlotIncarnation, s.epoch, list(0, 5)))
	a.send(wire.AppendFrame(nil, s.frame(0, 3)))
	a.send(wire.AppendFrame(nil, s.frame(5, 2)))
	return a, s, a.awaitAcks()
}

func openAndWrite(w *world) error {
	a, s, err := opened(w)
	for _, p := range list(0, 5) {
		err = errors.Join(err, w.wantReadable("written", s, p))
	}
	if err != nil {
		return err
	}
	a.send(wire.AppendFrame(nil, s.drop(0, 2)))
	for range 100 {
		a.send(wire.AppendFrame(nil, s.frame(5, 1)))
	}
	a.send(wire.AppendCursor(nil, wire.Cursor{SlotIncarnation: s.SlotIncarnation, AssignmentEpoch: 4, Sequence: s.seq, Digest: 99}))
	if err := a.awaitAcks(); err != nil {
		return err
	}
	if err := errors.Join(w.wantReadable("later", s, 0), w.wantReadable("later", s, 5), w.wantUnreadable("another partition", s, 6), w.wantUnreadable("another slot", newStream(4, 10, 4), 0)); err != nil {
		return err
	}
	if w.readable(newStream(3, 11, 4), 0, w.owner.Mark()) {
		return errors.New("another incarnation is readable")
	}
	a.send(wire.AppendClose(nil, s.SlotIncarnation, 4, list(5, 77)))
	if err := a.awaitAcks(); err != nil {
		return err
	}
	l := w.owner.AppliedPositions(s.SlotIncarnation)
	want := wire.AppliedPosition{Partition: 0, Current: true, AssignmentEpoch: 4, Sequence: 3}
	if len(l.Replicas) != 1 || l.Replicas[0] != want || l.Cursor.Sequence != s.seq || l.Cursor.Digest != 99 {
		return fmt.Errorf("positions %+v, want %+v and the cursor at %d", l, want, s.seq)
	}
	st := w.owner.Stats()
	if st.Open != 1 || st.Replicas != 1 || st.Readable != 1 || st.Frames != 103 || st.Sessions != 1 || st.Bytes == 0 {
		return fmt.Errorf("stats %+v", st)
	}
	return errors.Join(w.wantReadable("other closed", s, 0), w.wantUnreadable("closed", s, 5))
}

func closedReplicas(w *world) error {
	a, s, err := opened(w)
	if err != nil {
		return err
	}
	other := newStream(8, 11, 4)
	a.send(wire.AppendFrame(nil, other.frame(0, 1)))               // an unknown slot
	a.send(wire.AppendFrame(nil, newStream(3, 10, 4).frame(9, 1))) // a partition that is not open
	a.send(wire.AppendFrame(nil, newStream(3, 9, 4).frame(0, 1)))  // another incarnation
	a.send(wire.AppendClose(nil, s.SlotIncarnation, 4, list(5)))
	a.send(wire.AppendFrame(nil, newStream(3, 10, 4).frame(5, 1)))                       // a closed replica
	a.send(wire.AppendResync(nil, false, true, newStream(3, 10, 4).frame(5, 1)))         // the end of a resync that never began
	a.send(wire.AppendClose(nil, newStream(3, 9, 4).SlotIncarnation, 4, list(0)))        // another incarnation
	a.send(wire.AppendCursor(nil, wire.Cursor{SlotIncarnation: other.SlotIncarnation}))  // an unknown slot
	a.send(wire.AppendOpen(nil, newStream(3, 9, 4).SlotIncarnation, 4, list(0)))         // an older incarnation
	a.send(wire.AppendResync(nil, true, true, clearFrame(newStream(3, 9, 4).header(0)))) // an older incarnation
	if err := a.awaitAcks(); err != nil {
		return err
	}
	if have := w.have(other, 0) + w.have(s, 9); have != "" {
		return fmt.Errorf("applied: %s", have)
	}
	if have, want := w.have(s, 5), s.want(5); have != want {
		return fmt.Errorf("closed replica has %s, had %s", have, want)
	}
	if got := w.owner.Stats().Ignored; got["closed"] != 3 && got["closed"] != 2 || got["life"] < 6 {
		return fmt.Errorf("ignored: %v", got)
	}
	return errors.Join(w.wantReadable("still open", s, 0), w.wantUnreadable("closed", s, 5))
}

func clearFrame(h indexer.Header) indexer.Frame {
	var b indexer.FrameBuilder
	b.Reset(h)
	b.Clear(indexer.AllTiers)
	return b.Frame()
}
