package dynamo

import (
	"encoding/binary"
	"testing"

	"github.com/tinylib/msgp/msgp"
)

// loadMessage has the fields of a vLLM worker's report.
func loadMessage(rank, used uint64) [][]byte {
	payload := msgp.AppendMapHeader(nil, 3)
	payload = msgp.AppendUint64(msgp.AppendString(payload, "dp_rank"), rank)
	payload = msgp.AppendNil(msgp.AppendString(payload, "active_decode_blocks"))
	payload = msgp.AppendUint64(msgp.AppendString(payload, "kv_used_blocks"), used)
	envelope := msgp.AppendBytes(msgp.AppendString(msgp.AppendMapHeader(nil, 1), "payload"), payload)
	frame := binary.BigEndian.AppendUint32([]byte{1}, uint32(len(envelope)))
	return [][]byte{nil, nil, nil, append(frame, envelope...)}
}

func TestLoadsShowFinishedRequests(t *testing.T) {
	for name, c := range map[string]struct {
		used []uint64
		want int
	}{
		"a long response":          {[]uint64{0, 50, 51, 52, 53}, 0},
		"its end":                  {[]uint64{52, 53, 0}, 1},
		"short ones beside it":     {[]uint64{50, 63, 50, 51, 64, 65, 51}, 2},
		"two that began together":  {[]uint64{0, 26, 13, 0}, 1},
		"a sliding window":         {[]uint64{50, 51, 50, 51, 50}, 0},
		"several windows and more": {[]uint64{50, 56, 51, 57, 52}, 0},
		"health checks":            {[]uint64{0, 1, 0, 1, 0}, 0},
	} {
		finished := 0
		watcher := LoadWatcher{OnChange: func(ended bool) {
			if ended {
				finished++
			}
		}}
		for _, used := range c.used {
			watcher.OnMessage(loadMessage(0, used))
			watcher.OnMessage(loadMessage(1, 7))
		}
		if finished != c.want {
			t.Errorf("%s: %d requests have finished, want %d", name, finished, c.want)
		}
	}
}
