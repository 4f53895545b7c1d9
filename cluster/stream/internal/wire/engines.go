package wire

import (
	"slices"

	"github.com/zeebo/xxh3"

	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/transport"
)

// Engines is the Kind of vLLM, SGLang and the publishers that imitate them. A message is one batch, its sequence
// frame is the cursor, and the digest covers the payload, which a ZeroMQ replay socket sends again unchanged.
type Engines struct {
	Loop    transport.Loop
	Decoder interface {
		Decode(payload []byte) (*event.Batch, error)
	}
}

func engineBatch(seq uint64, payload []byte) Batch {
	return Batch{Seq: seq, Digest: xxh3.Hash(payload), Time: event.PeekTime(payload), Payload: payload}
}

// Split implements Kind.
func (*Engines) Split(dst []Batch, frames [][]byte) ([]byte, []Batch, error) {
	topic, seq, payload, err := event.ParseLive(frames)
	if err != nil {
		return nil, dst, err
	}
	return topic, append(dst, engineBatch(seq, payload)), nil
}

// Dumps implements Kind.
func (*Engines) Dumps() bool { return false }

// Decode implements Kind.
func (k *Engines) Decode(b Batch) (*event.Batch, error) { return k.Decoder.Decode(b.Payload) }

// OpenReplay implements Kind.
func (k *Engines) OpenReplay(endpoint string, maxMessage int64, r Receiver) (transport.ReplaySocket, error) {
	return k.Loop.OpenReplay(endpoint, maxMessage, replyParser{r})
}

// replyParser is the transport.ReplayHandler of a replay socket.
type replyParser struct{ Receiver }

func (p replyParser) OnReply(frames [][]byte) {
	switch topic, seq, payload, end, err := event.ParseReplay(frames); {
	case err != nil:
		p.Receiver.OnReply(Reply{Type: Malformed, Err: err})
	case end:
		p.Receiver.OnReply(Reply{Type: End})
	default:
		p.Receiver.OnReply(Reply{Batch: engineBatch(seq, payload), HasTopic: len(frames) > 2, Topic: topic})
	}
}

func (p replyParser) OnOversize(frames [][]byte, limit int64) {
	if _, seq, _, _, err := event.ParseReplay(append(slices.Clip(frames), []byte{0})); err == nil {
		p.Receiver.OnReply(Reply{Type: TooLarge, Batch: Batch{Seq: seq}, Limit: limit})
	}
}
