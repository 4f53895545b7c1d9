package event

import (
	"encoding/binary"
	"errors"
	"fmt"
)

// ErrFrames reports that the ZMQ frames of a message do not form an event batch.
var ErrFrames = errors.New("bad frames")

// maxSequence is the highest valid batch number, because indexer.Sequence stores the number plus 1 in 61 bits.
// Nanosecond timestamps still fit. Engines use 2^64-1 to mark the end of a replay.
const maxSequence = 1<<61 - 2

// ParseLive parses a publisher's message: [topic][sequence][payload]. All known engines send three frames. If
// there are more, the last two are the sequence and the payload. The results alias frames.
func ParseLive(frames [][]byte) (topic []byte, seq uint64, payload []byte, err error) {
	n := len(frames)
	if n < 3 {
		return nil, 0, nil, fmt.Errorf("live message: %w: %d of at least 3", ErrFrames, n)
	}
	if seq, err = parseSequence(frames[n-2]); err != nil {
		return nil, 0, nil, fmt.Errorf("live message: %w", err)
	}
	if seq > maxSequence {
		return nil, 0, nil, fmt.Errorf("live message: %w: %#x is not the number of a batch", ErrFrames, seq)
	}
	return frames[0], seq, frames[n-1], nil
}

// ParseReplay parses a reply from a replay socket: [topic][sequence][payload]. vLLM before 0.26 and SGLang
// omit the topic. A leading empty delimiter is ignored. An empty payload marks the end of the replay. The
// results alias frames.
func ParseReplay(frames [][]byte) (topic []byte, seq uint64, payload []byte, end bool, err error) {
	n := len(frames)
	if n < 2 {
		return nil, 0, nil, false, fmt.Errorf("replay reply: %w: %d of at least 2", ErrFrames, n)
	}
	if seq, err = parseSequence(frames[n-2]); err != nil {
		return nil, 0, nil, false, fmt.Errorf("replay reply: %w", err)
	}
	payload = frames[n-1]
	if len(payload) == 0 {
		return nil, seq, nil, true, nil
	}
	if seq > maxSequence {
		return nil, 0, nil, false, fmt.Errorf("replay reply: %w: %#x is not the number of a batch", ErrFrames, seq)
	}
	if n > 2 {
		topic = frames[n-3]
	}
	return topic, seq, payload, false, nil
}

func parseSequence(f []byte) (uint64, error) {
	if len(f) != 8 {
		return 0, fmt.Errorf("%w: sequence of %d bytes", ErrFrames, len(f))
	}
	return binary.BigEndian.Uint64(f), nil
}
