package dynamokind

import (
	"context"
	"errors"
	"fmt"
	"math"
	"strings"
	"sync/atomic"

	"github.com/kvcluster/kvcluster/cluster/ingest/internal/wire"
	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/dynamo"
)

// recovery is one request to a rank's recovery endpoint.
type recovery struct {
	kind     *kind // its constant fields may be read by any goroutine
	address  string
	receiver wire.Receiver
	ctx      context.Context // ends with Close
	cancel   context.CancelFunc
	progress atomic.Bool // bytes have arrived since the last call of Idle
}

// OpenReplay implements wire.Kind. dynamo.MaxResponse replaces the message limit, because a dump is one message.
func (k *kind) OpenReplay(endpoint string, _ int64, receiver wire.Receiver) (transport.ReplaySocket, error) {
	if k.Caller == nil {
		return nil, errors.New("this node has no caller for Dynamo's request plane")
	}
	r := &recovery{kind: k, address: strings.TrimPrefix(endpoint, "tcp://"), receiver: receiver}
	r.ctx, r.cancel = context.WithCancel(context.Background())
	r.post(receiver.OnConnect) // a request begins only while the subscription is connected
	return r, nil
}

func (r *recovery) Close() { r.cancel() }

// Idle reports a response that is still arriving as pending, so that a large dump does not time out.
func (r *recovery) Idle() bool { return !r.progress.Swap(false) }

func (r *recovery) post(fn func()) {
	r.kind.Loop.Post(func() {
		if r.ctx.Err() == nil {
			fn()
		}
	})
}

func (r *recovery) Request(start uint64) error {
	go func() {
		replies, err := r.fetch(start)
		if errors.Is(err, errIncomplete) {
			replies, err = r.fetch(0)
		}
		r.post(func() { r.deliver(replies, err) })
	}()
	return nil
}

func (r *recovery) deliver(replies []wire.Reply, err error) {
	if err != nil {
		r.receiver.OnReply(wire.Reply{Type: wire.Malformed, Err: fmt.Errorf("recovery from %s: %w", r.address, err)})
		r.receiver.OnDisconnect()
		return
	}
	for _, reply := range append(replies, wire.Reply{Type: wire.End}) {
		if r.ctx.Err() == nil {
			r.receiver.OnReply(reply)
		}
	}
}

// errIncomplete means that the worker's events do not continue the stream, so that only a dump can.
var errIncomplete = errors.New("the events are not consecutive")

// fetch returns the replies to a request, without the end marker.
func (r *recovery) fetch(start uint64) (replies []wire.Reply, err error) {
	k := r.kind
	response, err := k.Caller.Call(r.ctx, dynamo.Call{
		Address: r.address, Path: k.path, Body: dynamo.RecoveryRequest(k.worker, k.rank, start), OnProgress: func() { r.progress.Store(true) },
	})
	if err != nil {
		return nil, err
	}
	found, err := dynamo.ParseRecovery(response)
	switch {
	case err != nil || start == math.MaxInt64: // a ping
		return nil, err
	case found.Dump != nil:
		return []wire.Reply{{Type: wire.Dump, Batch: k.batchOf(found.Last, found.Dump)}}, nil
	}
	var decoder dynamo.Decoder
	for next := start; found.Events.Len() > 0; next++ {
		decoder.Reset()
		ev, err := decoder.Next(&found.Events)
		reply := wire.Reply{Batch: k.batchOf(ev.ID, ev.Payload)}
		switch {
		case err == nil && ev.ID > next && ev.Resets(): // a worker omits the events before a clear
			reply.Type, next = wire.Dump, ev.ID
		case err != nil || ev.ID != next:
			return nil, errors.Join(errIncomplete, err)
		}
		replies = append(replies, reply)
	}
	return replies, nil
}
