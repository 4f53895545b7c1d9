// Package wire holds what is particular to a kind of stream: how its messages are framed, what its cursor is,
// and how missed batches are fetched. Sequences, ownership and admission are the same for all kinds.
package stream

import (
	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/ingest/dump"
	"github.com/kvcluster/kvcluster/transport"
)

// StreamKind reads one kind of stream. Only the goroutine of its loop uses it.
type StreamKind interface {
	// Split appends the batches of a live message to dst, in order. The results may alias frames.
	Split(dst []RawBatch, frames [][]byte) (topic []byte, batches []RawBatch, err error)
	// Decode returns the events of a batch. They are valid until the next call on the loop.
	Decode(RawBatch) (*event.Batch, error)
	// OpenReplay prepares one request for missed batches, and limits each reply to maxMessage bytes. It calls r
	// on the loop, but neither from within a method of the kind or the socket, nor after Close.
	OpenReplay(endpoint string, maxMessage int64, r ReplayReceiver) (transport.ReplaySocket, error)
	// Dumps reports whether a source is one run of one rank, which responds with a Dump to a request from
	// batch 0, or from a batch that it no longer has.
	Dumps() bool
}

// RawBatch is the undecoded unit of a stream. It is applied atomically.
type RawBatch struct {
	Seq uint64 // the cursor: consecutive within an engine run, and below 2^61-1
	// Digest proves the engine run (rule T3). It must be the same live and in a replay, and its upper 48 bits
	// must differ in another run.
	Digest  uint64
	Time    float64 // when the engine published it, in Unix seconds; 0 = unknown
	Payload []byte  // for Decode
}

// ReplayReceiver gets the response to a replay request.
type ReplayReceiver interface {
	OnConnect() // the endpoint is reachable; a full replay is requested only after that
	OnConnectFailure(err error)
	OnReply(ReplayReply)
	OnDisconnect() // no further reply will come
}

// ReplayReply is a part of a response. A response has the batches from the requested one on, or a Dump, and then End.
// Its slices are valid only during OnReply.
type ReplayReply struct {
	Type ReplyType
	RawBatch
	HasTopic bool // older engines send none
	Topic    []byte
	Limit    int64 // that a ReplyTooLarge reply has exceeded, in bytes
	Err      error // of a Malformed or Busy reply
	// Cache, if set, replaces the payload of a Dump and the End. It is valid until the socket is closed.
	Cache *dump.Cache
}

// ReplyType says what a Reply holds.
type ReplyType uint8

// The types.
const (
	ReplyNext ReplyType = iota // the next batch
	// ReplyDump is the engine's whole cache as of batch Seq, with that batch's digest. Its events begin with a clear
	// of all tiers, and have parents first. It needs no proof, so it must come from the source's only engine run.
	ReplyDump
	ReplyEnd
	ReplyTooLarge // batch Seq exceeds the limit, which ends the response
	ReplyMalformed
	ReplyBusy // the engine has refused the request because of its load
)
