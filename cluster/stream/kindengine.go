package stream

import (
	"slices"

	"github.com/zeebo/xxh3"

	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/transport"
)

// EngineKind is the Kind of vLLM, SGLang and the publishers that imitate them. A message is one batch, its sequence
// frame is the cursor, and the digest covers the payload, which a ZeroMQ replay socket sends again unchanged.
type EngineKind struct {
	Loop    transport.Loop
	Decoder interface {
		Decode(payload []byte) (*event.Batch, error)
	}
}

func engineBatch(seq uint64, payload []byte) RawBatch {
	return RawBatch{Seq: seq, Digest: xxh3.Hash(payload), Time: event.PeekTime(payload), Payload: payload}
}

// Split implements Kind.
func (*EngineKind) Split(dst []RawBatch, frames [][]byte) ([]byte, []RawBatch, error) {
	topic, seq, payload, err := event.ParseLive(frames)
	if err != nil {
		return nil, dst, err
	}
	return topic, append(dst, engineBatch(seq, payload)), nil
}

// Dumps implements Kind.
func (*EngineKind) Dumps() bool { return false }

// Decode implements Kind.
func (k *EngineKind) Decode(b RawBatch) (*event.Batch, error) { return k.Decoder.Decode(b.Payload) }

// OpenReplay implements Kind.
func (k *EngineKind) OpenReplay(endpoint string, maxMessage int64, r ReplayReceiver) (transport.ReplaySocket, error) {
	return k.Loop.OpenReplay(endpoint, maxMessage, replyParser{r})
}

// replyParser is the transport.ReplayHandler of a replay socket.
type replyParser struct{ ReplayReceiver }

func (p replyParser) OnReply(frames [][]byte) {
	switch topic, seq, payload, end, err := event.ParseReplay(frames); {
	case err != nil:
		p.ReplayReceiver.OnReply(ReplayReply{Type: ReplyMalformed, Err: err})
	case end:
		p.ReplayReceiver.OnReply(ReplayReply{Type: ReplyEnd})
	default:
		p.ReplayReceiver.OnReply(ReplayReply{RawBatch: engineBatch(seq, payload), HasTopic: len(frames) > 2, Topic: topic})
	}
}

func (p replyParser) OnOversize(frames [][]byte, limit int64) {
	if _, seq, _, _, err := event.ParseReplay(append(slices.Clip(frames), []byte{0})); err == nil {
		p.ReplayReceiver.OnReply(ReplayReply{Type: ReplyTooLarge, RawBatch: RawBatch{Seq: seq}, Limit: limit})
	}
}
