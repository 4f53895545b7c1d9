package dynamo

import (
	"github.com/zeebo/xxh3"

	"github.com/kvcluster/kvcluster/transport"
)

// maxWatchedRanks bounds the memory of a LoadWatcher.
const maxWatchedRanks = 4096

// LoadWatcher is the subscriber of one channel on which ranks publish their load.
type LoadWatcher struct {
	transport.NopHandler
	// OnChange is called for a message that differs from the previous one of its rank. A heartbeat repeats that one, and
	// a rank's first message may be a heartbeat. finished says whether the change shows the end of a request.
	OnChange func(finished bool)

	last map[[2]uint64]rankLoad // by worker and rank
}

// rankLoad is what the latest message of a rank has said.
type rankLoad struct {
	hash   uint64 // of the payload
	blocks uint64 // in use
	rise   uint64 // the latest increase of blocks
}

// finishes reports whether a request has ended if the rank next uses so many blocks. A sliding window frees blocks
// too, but fewer than it has just taken, or only one. A health check uses only one.
func (l rankLoad) finishes(blocks uint64) bool {
	freed := l.blocks - min(blocks, l.blocks)
	return freed > 1 && (freed >= l.rise || blocks == 0)
}

// OnMessage implements transport.SubscribeHandler.
func (w *LoadWatcher) OnMessage(frames [][]byte) {
	_, payload, err := parseEnvelope(frames)
	if err != nil {
		return
	}
	var rank [2]uint64
	now := rankLoad{hash: xxh3.Hash(payload)}
	r := reader{rest: payload}
	for key := range r.fields {
		switch string(key) {
		case "worker_id":
			rank[0] = r.uint()
		case "dp_rank":
			rank[1] = r.uint()
		case "kv_used_blocks", "active_decode_blocks":
			if !r.null() {
				now.blocks = max(now.blocks, r.uint())
			}
		default:
			r.skip()
		}
	}
	if w.last == nil || len(w.last) > maxWatchedRanks {
		w.last = map[[2]uint64]rankLoad{}
	}
	last, known := w.last[rank]
	now.rise = last.rise
	if known && now.blocks > last.blocks {
		now.rise = now.blocks - last.blocks
	}
	w.last[rank] = now
	if known && last.hash != now.hash {
		w.OnChange(last.finishes(now.blocks))
	}
}
