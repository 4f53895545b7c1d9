package stream

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/mock/mockdynamo"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/reference"
	"github.com/kvcluster/kvcluster/shard/catalog"
	"github.com/kvcluster/kvcluster/transport/dynamo"
)

// dynamoFleet is the request plane of a world's Dynamo workers.
type dynamoFleet struct {
	*world
	owners  *fakeOwners
	workers sync.Map // *dynamoWorker by address
}

type dynamoWorker struct {
	*mockdynamo.Rank
	w    *world
	name string
	e    *mockEngine
	// world.mu guards these.
	building time.Duration // how long a dump takes
	refusal  error
	calls    int
}

func runDynamo(t *testing.T, test func(f *dynamoFleet), opts ...option) {
	f := new(dynamoFleet)
	runWithOwners(t, append(opts, func(c *Config, _ *Deps) {
		c.DynamoCaller = f
	}), func(w *world, x *fakeOwners) {
		f.world, f.owners = w, x
		test(f)
	})
}

func (f *dynamoFleet) Call(ctx context.Context, call dynamo.Call) ([]byte, error) {
	found, _ := f.workers.Load(call.Address)
	d := found.(*dynamoWorker)
	f.mu.Lock()
	d.calls++
	building, refusal := d.building, d.refusal
	f.mu.Unlock()
	if refusal != nil {
		return nil, refusal
	}
	response := d.Recover(nil, call.Body)
	if !bytes.Contains(response[:10], []byte("TreeDump")) {
		building = 0
	}
	select {
	case <-time.After(building):
		return response, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// start registers a worker whose cache has these events already.
func (f *dynamoFleet) start(id uint64, building time.Duration, events ...mockdynamo.Event) *dynamoWorker {
	d := &dynamoWorker{Rank: mockdynamo.NewRank(mockdynamo.Identity{Worker: id, Publisher: id}, 8), w: f.world, name: fmt.Sprint(id), building: building}
	d.e = f.engine("d"+d.name, false)
	d.Record(events...)
	address := "d" + d.name + ":1"
	f.workers.Store(address, d)
	f.registerAs(catalog.Registration{Worker: d.name, Endpoint: d.e.endpoint, ReplayEndpoint: "tcp://" + address, DynamoPublisher: id, DynamoRecoveryPath: d.Path()})
	return d
}

func (d *dynamoWorker) publish(events ...mockdynamo.Event) { d.e.sendRaw(d.Record(events...)...) }

func (d *dynamoWorker) refuse(err error) {
	d.w.mu.Lock()
	defer d.w.mu.Unlock()
	d.refusal, d.calls = err, 0
}

// cached returns a store of the blocks [from, to) of a numbered prompt.
func cached(tier indexer.Tier, prompt, from, to int) mockdynamo.Event {
	name := func(i int) uint64 { return uint64(prompt<<32+i+1) * 0x9e3779b97f4a7c15 }
	ev := mockdynamo.Event{Kind: event.Stored, Tier: tier, HasParent: from > 0, Parent: name(from - 1)}
	for i := from; i < to; i++ {
		ev.Hashes, ev.Locals = append(ev.Hashes, name(i)), append(ev.Locals, ^name(i))
	}
	return ev
}

func evicted(tier indexer.Tier, prompt, from, to int) mockdynamo.Event {
	return mockdynamo.Event{Kind: event.Removed, Tier: tier, Hashes: cached(tier, prompt, from, to).Hashes}
}

func (d *dynamoWorker) registered() catalog.Rank {
	d.w.mu.Lock()
	defer d.w.mu.Unlock()
	worker, _ := d.w.catalog.View().Worker(d.name)
	return worker.Ranks[0]
}

// want checks the blocks of a prompt that score on the device or the host.
func (d *dynamoWorker) want(prompt, blocks int) {
	d.w.t.Helper()
	slot, locals, r := indexer.Slot(d.registered().Slot), cached(0, prompt, 0, blocks+10).Locals, d.w.index.NewReader()
	defer r.Close()
	var s reference.Scores
	reference.Match(r, indexer.Query{Group: 1, Locals: locals, Partition: indexer.PartitionID(d.w.m.cfg.Layout.Partition(1, locals[0]))}, &s)
	got := 0
	for _, row := range s.Rows {
		if row.Slot == slot {
			got = int(row.Depth)
		}
	}
	for _, row := range s.Tiers {
		if row.Slot == slot {
			got = int(row.Depth[indexer.Host])
		}
	}
	equal(d.w.t, fmt.Sprintf("score of prompt %d at worker %s", prompt, d.name), got, blocks)
}

func (d *dynamoWorker) warns(text string) bool {
	return slices.ContainsFunc(d.w.source(d.name).Ranks[0].Warnings, func(w string) bool { return strings.Contains(w, text) })
}

func TestSlowDumpIsAwaitedAndDelaysNoOther(t *testing.T) {
	runDynamo(t, func(f *dynamoFleet) {
		slow := f.start(1, 8*time.Second, cached(indexer.Host, 1, 0, 50))
		quick := f.start(2, 0, cached(indexer.Host, 1, 0, 20))
		f.wait(10 * time.Millisecond)
		quick.want(1, 20)
		for i := range 1000 {
			slow.publish(cached(indexer.Device, 2+i, 0, 1))
			f.wait(10 * time.Millisecond)
		}
		slow.want(1, 50)
		slow.want(2, 1)
		slow.want(1001, 1)
		equal(t, "dumps", slow.Dumps(), 1)
	})
}

func TestBusyWorkerKeepsItsBlocks(t *testing.T) {
	runDynamo(t, func(f *dynamoFleet) {
		d := f.start(1, 0, cached(indexer.Device, 1, 0, 50), cached(indexer.Device, 2, 0, 50))
		f.wait(3 * time.Second)
		incarnation := d.registered().Incarnation
		d.refuse(dynamo.ErrBusy)
		for round := range 2 {
			f.owners.move(func() { d.Record(evicted(indexer.Device, 2, 40-10*round, 50)) })
			for i := range 30 {
				d.publish(cached(indexer.Device, 3+round, i, i+1))
				f.wait(10 * time.Second)
				d.want(1, 50)
				d.want(3+round, i+1)
				equal(t, "standing", d.registered().Condition, catalog.Gap)
			}
		}
		equal(t, "warning", d.warns("until the worker sends a dump"), true)
		if d.calls > 45 {
			t.Errorf("%d requests in ten minutes", d.calls)
		}
		f.owners.move(func() { d.refuse(nil) }) // this successor misses nothing itself
		f.wait(5 * time.Second)
		d.want(2, 30)
		equal(t, "standing", d.registered().Condition, catalog.Current)
		equal(t, "incarnation", d.registered().Incarnation, incarnation)
		equal(t, "dumps", d.Dumps(), 2)
	})
}

func TestWorkerThatIsBusyAtFirstIsDumpedOnce(t *testing.T) {
	runDynamo(t, func(f *dynamoFleet) {
		d := f.start(1, 0, cached(indexer.Device, 1, 0, 50))
		f.wait(3 * time.Second)
		d.refuse(dynamo.ErrBusy)
		f.owners.fail = errors.New("no replica")
		f.owners.move(func() {})
		d.publish(cached(indexer.Device, 1, 50, 60), cached(indexer.Device, 2, 0, 5))
		f.wait(time.Minute)
		d.want(2, 5)
		equal(t, "state", f.rank("1", 0).State, CatchingUp)
		incarnation := d.registered().Incarnation
		d.refuse(nil)
		f.wait(40 * time.Second)
		d.want(1, 60)
		equal(t, "state", f.rank("1", 0).State, Active)
		equal(t, "incarnation", d.registered().Incarnation, incarnation)
		equal(t, "dumps", d.Dumps(), 2)
	})
}

func TestGapOfABrokenWorkerEndsAsALoss(t *testing.T) {
	runDynamo(t, func(f *dynamoFleet) {
		d := f.start(1, 0, cached(indexer.Device, 1, 0, 50))
		f.settle()
		d.refuse(errors.New("connection refused"))
		d.Record(evicted(indexer.Device, 1, 40, 50))
		d.publish(cached(indexer.Device, 2, 0, 5))
		f.wait(time.Minute)
		d.want(1, 50)
		f.wait(2 * time.Minute)
		d.want(1, 0)
		equal(t, "losses", f.source("1").Counters.Losses, 1)
		d.refuse(nil)
		f.wait(40 * time.Second)
		d.want(1, 40)
	})
}

func TestDeviceStoreMovesUnsaltedHostBlocks(t *testing.T) {
	runDynamo(t, func(f *dynamoFleet) {
		unsalted := cached(indexer.Host, 1, 0, 20)
		unsalted.Locals[0]++
		d := f.start(1, 0, unsalted)
		f.settle()
		d.publish(cached(indexer.Device, 1, 0, 8), cached(indexer.Device, 1, 8, 32))
		d.want(1, 32)
		d.publish(evicted(indexer.Device, 1, 0, 32))
		d.want(1, 20)

		both := f.start(2, 0, unsalted, cached(indexer.Device, 1, 0, 32))
		f.settle()
		both.want(1, 32)
	})
}

func TestUnknownKindOfEventIsReported(t *testing.T) {
	runDynamo(t, func(f *dynamoFleet) {
		d := f.start(1, 0, cached(indexer.Device, 1, 0, 5))
		f.settle()
		frames := d.Record(evicted(indexer.Device, 1, 4, 5))
		frames[3] = bytes.Replace(frames[3], []byte("removed"), []byte("demoted"), 1)
		d.e.sendRaw(frames...)
		equal(t, "warning", d.warns("unknown type"), true)
		f.wait(11 * time.Minute)
		equal(t, "warning later", d.warns("unknown type"), false)
	})
}
