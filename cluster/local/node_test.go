package local

import (
	"context"
	"errors"
	"testing"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/reference"
	"github.com/kvcluster/kvcluster/shard/catalog"
	"github.com/kvcluster/kvcluster/transport/transporttest"
)

// lossyLog applies every command, but reports an unknown outcome for Purged while loseResults is set.
type lossyLog struct {
	*SoloLog
	loseResults bool
}

func (l *lossyLog) Propose(ctx context.Context, c state.Command) (state.Result, error) {
	r, err := l.SoloLog.Propose(ctx, c)
	if c.Purged != nil && l.loseResults {
		return state.Result{}, errors.New("outcome not known")
	}
	return r, err
}

type countingIndex struct {
	indexer.Index
	purges int
}

func (x *countingIndex) Purge(ctx context.Context, g indexer.GroupID, s indexer.Slot) error {
	x.purges++
	return x.Index.Purge(ctx, g, s)
}

// A Purged command with an unknown outcome is proposed again, but the slot is not purged again, because
// its ID may belong to a new incarnation.
func TestSlotIsPurgedOnce(t *testing.T) {
	solo, err := NewSoloLog(state.Member{Name: "n", ServerID: "s", Boot: 1}, 4)
	if err != nil {
		t.Fatal(err)
	}
	log := &lossyLog{SoloLog: solo, loseResults: true}
	index := &countingIndex{Index: reference.New(reference.Config{})}
	n, err := New(Config{Name: "n"}, Deps{Log: log, Index: index, Network: transporttest.NewNetwork(transporttest.NetworkConfig{})})
	if err != nil {
		t.Fatal(err)
	}
	slot := catalog.Retired{Group: 1, Slot: 0, Incarnation: 9}
	if err := n.purgeSlot(t.Context(), slot); err == nil {
		t.Fatal("an unknown outcome was taken for a success")
	}
	log.loseResults = false
	if err := n.purgeSlot(t.Context(), slot); err != nil {
		t.Fatal(err)
	}
	if index.purges != 1 || len(n.purged.slots) != 0 {
		t.Errorf("%d purges, %d remembered", index.purges, len(n.purged.slots))
	}
}

// recordingOwner records the calls of Retire.
type recordingOwner struct {
	Owner
	ended []catalog.Retired
}

func (o *recordingOwner) Retire(r catalog.Retired, done func(error)) {
	o.ended = append(o.ended, r)
	done(nil)
}

// The owner also retires incarnations that this node's own ingest wrote, because a former ingest node may
// still send their frames after the purge.
func TestOwnerRetiresEverySlot(t *testing.T) {
	log, err := NewSoloLog(state.Member{Name: "n", ServerID: "s", Boot: 1}, 4)
	if err != nil {
		t.Fatal(err)
	}
	n, err := New(Config{Name: "n"}, Deps{Log: log, Index: reference.New(reference.Config{}), Network: transporttest.NewNetwork(transporttest.NetworkConfig{})})
	if err != nil {
		t.Fatal(err)
	}
	o := &recordingOwner{}
	n.deps.Spread = &Spread{Owner: o}
	slot := catalog.Retired{Group: 1, Slot: 0, Incarnation: 9}
	if err := n.endSlot(t.Context(), slot); err != nil {
		t.Fatal(err)
	}
	if len(o.ended) != 1 || o.ended[0] != slot {
		t.Errorf("the owner was told of %v", o.ended)
	}
}
