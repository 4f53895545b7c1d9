package stream

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/indexer/ingest/dump"
	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/dynamo"
)

const (
	// maxRecovery ends a request that keeps making progress, or waits for memory.
	maxRecovery = 15 * time.Minute
	// deliverBytes is how much of a response with events the loop gets at a time.
	deliverBytes = 1 << 20
)

// dynamoRecovery is one request to a rank's recovery endpoint, in the form of a transport.ReplaySocket. The request
// runs in its own goroutine, which posts the replies to the loop.
type dynamoRecovery struct {
	kind     *dynamoKind // its constant fields may be read by any goroutine
	address  string
	receiver replayReceiver
	ctx      context.Context // ends with Close
	cancel   context.CancelFunc
	progress atomic.Bool // bytes have arrived since the last call of Idle
	delayed  atomic.Bool // the response waits for memory or for its turn to be parsed, so the worker is not to blame
}

// OpenReplay implements streamKind. The message limit does not apply, because a response is read while it arrives.
func (k *dynamoKind) OpenReplay(endpoint string, _ int64, receiver replayReceiver) (transport.ReplaySocket, error) {
	if k.Caller == nil {
		return nil, errors.New("this node has no caller for Dynamo's request plane")
	}
	r := &dynamoRecovery{kind: k, address: strings.TrimPrefix(endpoint, "tcp://"), receiver: receiver}
	r.ctx, r.cancel = context.WithCancel(context.Background())
	r.post(receiver.OnConnect) // a request begins only while the subscription is connected
	return r, nil
}

func (r *dynamoRecovery) Close() { r.cancel() }

// Idle reports a response that is still arriving as pending, so that a large dump does not time out.
func (r *dynamoRecovery) Idle() bool { return !r.progress.Swap(false) && !r.delayed.Load() }

// post runs fn on the loop, unless the request is closed by then.
func (r *dynamoRecovery) post(fn func()) {
	posted := r.kind.Loop.Post(func() {
		if r.ctx.Err() == nil {
			fn()
		}
	})
	if !posted {
		r.cancel()
	}
}

// Request asks for the events from start on. If the response does not continue the stream, it asks for a dump instead.
func (r *dynamoRecovery) Request(start uint64) error {
	go func() {
		defer time.AfterFunc(maxRecovery, r.cancel).Stop()
		replies, err := r.fetch(start)
		if errors.Is(err, errIncomplete) && start > 0 {
			replies, err = r.fetch(0)
		}
		r.post(func() {
			if err != nil {
				r.fail(err)
			}
			r.deliver(replies)
		})
	}()
	return nil
}

func (r *dynamoRecovery) fail(err error) {
	reply := replayReply{Type: replyMalformed, Err: fmt.Errorf("recovery from %s: %w", r.address, err)}
	if errors.Is(err, dynamo.ErrBusy) {
		reply.Type = replyBusy
	}
	r.progress.Store(false)
	r.receiver.OnReply(reply)
	r.receiver.OnDisconnect()
}

func (r *dynamoRecovery) deliver(replies []replayReply) {
	for _, reply := range replies {
		if r.ctx.Err() == nil {
			r.receiver.OnReply(reply)
		}
	}
}

// errIncomplete means that the worker's events do not continue the stream, so that only a dump can.
var errIncomplete = errors.New("the events are not consecutive")

// fetch makes one call to the worker, and returns the replies that have not been delivered yet. A start of 0 requests a
// dump.
func (r *dynamoRecovery) fetch(start uint64) ([]replayReply, error) {
	k := r.kind
	x := recoveryResponse{dynamoRecovery: r, next: start}
	whole, err := k.Caller.Call(r.ctx, dynamo.Call{
		Address:    r.address,
		Path:       k.path,
		Body:       dynamo.RecoveryRequest(k.worker, k.rank, start),
		OnProgress: func() { r.progress.Store(true) },
		Read:       x.read,
	})
	if whole != nil && err == nil { // a Caller need not stream
		err = x.read(dynamo.NewResponse(whole))
	}
	switch {
	case x.cache == nil && errors.Is(err, dynamo.ErrFormat):
		return nil, fmt.Errorf("%w: %w", errIncomplete, err)
	case err != nil:
		return nil, err
	case x.cache != nil:
		return []replayReply{{Type: replyDump, rawBatch: k.batchOf(x.last, nil), Cache: x.cache}}, nil
	case start == 0:
		return nil, errors.New("the worker sent no dump")
	}
	return append(x.replies, replayReply{Type: replyEnd}), nil
}

// recoveryResponse collects the response to one call, on the request's goroutine.
type recoveryResponse struct {
	*dynamoRecovery
	cache      *dump.Cache // nil unless it is a dump
	replies    []replayReply
	bytes      int    // of those replies
	next, last uint64 // the expected event ID, and the worker's latest
	parsing    bool   // this goroutine holds dynamoLoop.parsing
}

func (x *recoveryResponse) read(from *dynamo.Response) (err error) {
	defer x.yield()
	from.BeforeRead = x.yield
	x.last, err = from.ReadRecovery(dynamo.RecoveryHandler{OnDump: x.onDump, OnEvent: x.onEvent})
	return err
}

// yield lets another response be parsed while this one waits for the network or for the loop.
func (x *recoveryResponse) yield() {
	if x.parsing {
		x.parsing = false
		x.kind.parsing.Unlock()
	}
}

// onDump waits until the node has memory for a dump of the given size.
func (x *recoveryResponse) onDump(blocks uint64) (err error) {
	x.delayed.Store(true)
	defer x.delayed.Store(false)
	x.cache, err = x.kind.Pool.Open(x.ctx, blocks)
	return err
}

// onEvent adds an event to the dump, or turns it into a reply. Once the replies reach deliverBytes, it passes them to
// the loop and waits until they are applied, which bounds their memory.
func (x *recoveryResponse) onEvent(ev *dynamo.Event) error {
	if !x.parsing {
		x.delayed.Store(true)
		x.kind.parsing.Lock()
		x.delayed.Store(false)
		x.parsing = true
	}
	if x.cache != nil {
		x.cache.Add(&ev.Batch)
		return nil
	}
	reply := replayReply{rawBatch: x.kind.batchOf(ev.ID, bytes.Clone(ev.Payload))}
	switch {
	case x.next > 0 && ev.ID > x.next && ev.Resets(): // a worker omits the events before a clear
		reply.Type = replyDump
	case ev.ID != x.next:
		return errIncomplete
	}
	x.replies = append(x.replies, reply)
	x.bytes += len(ev.Payload)
	x.next = ev.ID + 1
	if x.bytes < deliverBytes {
		return nil
	}
	x.yield()
	replies := x.replies
	delivered := make(chan struct{})
	x.replies = nil
	x.bytes = 0
	x.post(func() {
		x.deliver(replies)
		close(delivered)
	})
	select {
	case <-delivered:
	case <-x.ctx.Done():
	}
	return x.ctx.Err()
}
