package sim

import (
	"context"
	"time"

	"github.com/kvcluster/kvcluster/chaos/mock/mockdynamo"
	"github.com/kvcluster/kvcluster/chaos/model"
	"github.com/kvcluster/kvcluster/indexer"
	eventengine "github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/transport/dynamo"
)

// dynamoBuffer is short, so that a failover or a gap needs a dump about as often as not.
const dynamoBuffer = 24

// dynamoWorker makes an engine publish in Dynamo's format. Its sequence numbers are event IDs. It loses nothing
// for good, so no fault of the engine may end its incarnation. A real worker that restarts is registered as a new
// one, so here a restart is an unpublished clear.
type dynamoWorker struct {
	*mockdynamo.Rank
	events []mockdynamo.Event // of the batch under construction
}

func (e *engine) becomeDynamo() {
	e.id, e.format, e.replay = "7", formats[0], "tcp://worker:1"
	e.dynamo = &dynamoWorker{Rank: mockdynamo.NewRank(mockdynamo.Identity{Worker: 7, Publisher: 1 + e.w.cfg.Seed}, dynamoBuffer)}
	e.seq, e.after = 1, []int{e.last()} // the ID 0 is that of an empty dump
}

// addDynamo appends an event whose effect the history has just recorded.
func (e *engine) addDynamo(ev model.Event) {
	out := mockdynamo.Event{Kind: eventengine.Cleared}
	switch ev.Kind {
	case model.Stored:
		out = mockdynamo.Event{Kind: eventengine.Stored, Tier: indexer.Tier(ev.Tier), HasParent: ev.HasParent, Parent: ev.Parent, Hashes: ev.Engines, Locals: ev.Locals}
	case model.Removed:
		out = mockdynamo.Event{Kind: eventengine.Removed, Tier: indexer.Tier(ev.Tier), Hashes: ev.Engines}
	}
	e.dynamo.events, e.after = append(e.dynamo.events, out), append(e.after, e.last())
}

// recordDynamo finishes the batch, and returns its message.
func (e *engine) recordDynamo() [][]byte {
	e.endBatch()
	frames := e.dynamo.Record(e.dynamo.events...)
	e.dynamo.events, e.seq = nil, uint64(len(e.after))
	return frames
}

// Call implements the request plane for all nodes.
func (w *world) Call(ctx context.Context, call dynamo.Call) ([]byte, error) {
	const oneWay = time.Millisecond
	time.Sleep(oneWay)
	response := w.dynamo.Load().Recover(nil, call.Body)
	select {
	case <-time.After(oneWay):
		return response, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}
