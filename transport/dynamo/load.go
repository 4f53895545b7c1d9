package dynamo

import "github.com/zeebo/xxh3"

// maxWatchedRanks bounds the memory of a LoadWatcher.
const maxWatchedRanks = 4096

// LoadWatcher is the subscriber of one channel on which ranks publish their load.
type LoadWatcher struct {
	// OnChange is called for a message that differs from the previous one of its rank. A heartbeat repeats that one, and
	// a rank's first message may be a heartbeat.
	OnChange func()

	last map[[2]uint64]uint64 // the hash of the latest payload, by worker and rank
}

// OnConnect implements transport.SubscribeHandler.
func (*LoadWatcher) OnConnect() {}

// OnDisconnect implements transport.SubscribeHandler.
func (*LoadWatcher) OnDisconnect() {}

// OnMessage implements transport.SubscribeHandler.
func (w *LoadWatcher) OnMessage(frames [][]byte) {
	_, payload, err := parseEnvelope(frames)
	if err != nil {
		return
	}
	var rank [2]uint64
	r := reader{rest: payload}
	for key := range r.fields {
		switch string(key) {
		case "worker_id":
			rank[0] = r.uint()
		case "dp_rank":
			rank[1] = r.uint()
		default:
			r.skip()
		}
	}
	if w.last == nil || len(w.last) > maxWatchedRanks {
		w.last = map[[2]uint64]uint64{}
	}
	last, known := w.last[rank]
	w.last[rank] = xxh3.Hash(payload)
	if known && last != w.last[rank] {
		w.OnChange()
	}
}
