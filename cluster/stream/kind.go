package stream

import (
	"slices"

	"github.com/zeebo/xxh3"

	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/ingest/dump"
	"github.com/kvcluster/kvcluster/transport"
)

// streamKind hides the differences between the protocols of event publishers: how messages are framed, how batches are
// numbered, and how missed batches are requested. engineKind serves vLLM, SGLang and Mooncake, and dynamoKind serves
// Dynamo. Sequences, ownership and admission are the same for all kinds. Only the goroutine of its loop uses a kind.
type streamKind interface {
	// Split appends the batches of a live message to dst, in order. The results may alias frames.
	Split(dst []rawBatch, frames [][]byte) (topic []byte, batches []rawBatch, err error)
	// Decode returns the events of a batch. They are valid until the next call on the loop.
	Decode(rawBatch) (*event.Batch, error)
	// OpenReplay prepares one request for missed batches, and limits each reply to maxMessage bytes. It calls r
	// on the loop, but neither from within a method of the kind or the socket, nor after Close.
	OpenReplay(endpoint string, maxMessage int64, r replayReceiver) (transport.ReplaySocket, error)
	// Dumps reports whether the engine can dump its whole cache. It then responds with a dump to a request from batch
	// 0, or from a batch that it no longer has. A source of such a kind has one rank, and ends when that rank restarts.
	Dumps() bool
}

// rawBatch is the undecoded unit of a stream. It is applied atomically.
type rawBatch struct {
	Seq uint64 // the cursor: consecutive within an engine run, and below 2^61-1
	// Digest identifies the batch's content, so that a replay can prove that the engine has not restarted (rule T3). It
	// must be the same live and in a replay, and its upper 48 bits must differ in another engine run.
	Digest  uint64
	Time    float64 // when the engine published it, in Unix seconds; 0 = unknown
	Payload []byte  // for Decode
}

// replayReceiver gets the response to a replay request.
type replayReceiver interface {
	OnConnect() // the endpoint is reachable; a full replay is requested only after that
	OnConnectFailure(err error)
	OnReply(replayReply)
	OnDisconnect() // no further reply will come
}

// replayReply is a part of a response. A response has the batches from the requested one on, or a dump, and then replyEnd.
// Its slices are valid only during OnReply.
type replayReply struct {
	Type replyType
	rawBatch
	HasTopic bool // older engines send none
	Topic    []byte
	Limit    int64 // the size in bytes that a replyTooLarge reply has exceeded
	Err      error // of replyMalformed and replyBusy
	// Cache, if set, replaces the payload of a replyDump, and the replyEnd. It is valid until the socket is closed.
	Cache *dump.Cache
}

// replyType says what a replayReply holds.
type replyType uint8

// The types.
const (
	_ replyType = iota // the zero value is the next batch
	// replyDump is the engine's whole cache as of batch Seq, with that batch's digest. Its events begin with a clear
	// of all tiers, and have parents first. It needs no proof, so it must come from the source's only engine run.
	replyDump
	replyEnd
	replyTooLarge // batch Seq exceeds the limit, which ends the response
	replyMalformed
	replyBusy // the engine has refused the request because of its load
)

// engineKind is the streamKind of vLLM, SGLang and the publishers that imitate them. A message is one batch, its sequence
// frame is the cursor, and the digest covers the payload, which a ZeroMQ replay socket sends again unchanged.
type engineKind struct {
	Loop    transport.Loop
	Decoder interface {
		Decode(payload []byte) (*event.Batch, error)
	}
}

func engineBatch(seq uint64, payload []byte) rawBatch {
	return rawBatch{Seq: seq, Digest: xxh3.Hash(payload), Time: event.PeekTime(payload), Payload: payload}
}

// Split implements streamKind.
func (*engineKind) Split(dst []rawBatch, frames [][]byte) ([]byte, []rawBatch, error) {
	topic, seq, payload, err := event.ParseLive(frames)
	if err != nil {
		return nil, dst, err
	}
	return topic, append(dst, engineBatch(seq, payload)), nil
}

// Dumps implements streamKind.
func (*engineKind) Dumps() bool { return false }

// Decode implements streamKind.
func (k *engineKind) Decode(b rawBatch) (*event.Batch, error) { return k.Decoder.Decode(b.Payload) }

// OpenReplay implements streamKind.
func (k *engineKind) OpenReplay(endpoint string, maxMessage int64, r replayReceiver) (transport.ReplaySocket, error) {
	return k.Loop.OpenReplay(endpoint, maxMessage, replyParser{r})
}

// replyParser is the transport.ReplayHandler of a replay socket. It turns each ZeroMQ message into a replayReply.
type replyParser struct{ replayReceiver }

func (p replyParser) OnReply(frames [][]byte) {
	switch topic, seq, payload, end, err := event.ParseReplay(frames); {
	case err != nil:
		p.replayReceiver.OnReply(replayReply{Type: replyMalformed, Err: err})
	case end:
		p.replayReceiver.OnReply(replayReply{Type: replyEnd})
	default:
		p.replayReceiver.OnReply(replayReply{rawBatch: engineBatch(seq, payload), HasTopic: len(frames) > 2, Topic: topic})
	}
}

// OnOversize receives the frames that preceded an oversized payload. With a placeholder for that payload, they give the
// number of the lost batch.
func (p replyParser) OnOversize(frames [][]byte, limit int64) {
	if _, seq, _, _, err := event.ParseReplay(append(slices.Clip(frames), []byte{0})); err == nil {
		p.replayReceiver.OnReply(replayReply{Type: replyTooLarge, rawBatch: rawBatch{Seq: seq}, Limit: limit})
	}
}
