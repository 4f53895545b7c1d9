package mockdynamo

import (
	"bytes"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/tinylib/msgp/msgp"
	"github.com/vmihailenco/msgpack/v5"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/event"
)

// Rank is one run of a rank, without sockets: it numbers events, and keeps what recovery needs. It is safe for
// concurrent use.
type Rank struct {
	Identity
	buffer int

	mu       sync.Mutex
	blocks   [indexer.NumTiers]map[uint64]Event // a store of each held block alone
	recent   []buffered                         // the latest events
	last     uint64                             // the latest event ID
	messages uint64
	dumps    int
}

type buffered struct {
	clears  bool
	encoded []byte
}

// NewRank returns a rank that keeps the given number of events. Dynamo keeps 1,024.
func NewRank(who Identity, buffer int) *Rank {
	r := &Rank{Identity: who, buffer: buffer}
	for t := range r.blocks {
		r.blocks[t] = map[uint64]Event{}
	}
	return r
}

// Record applies events, and returns the frames of their message.
func (r *Rank) Record(events ...Event) [][]byte {
	r.mu.Lock()
	defer r.mu.Unlock()
	var all []byte
	for _, ev := range events {
		if !ev.Recurrent {
			r.apply(ev)
		}
		r.last++
		encoded := r.AppendEvent(nil, r.last, ev)
		r.recent, all = append(r.recent, buffered{ev.Kind == event.Cleared, encoded}), append(all, encoded...)
	}
	r.recent = r.recent[max(0, len(r.recent)-r.buffer):]
	r.messages++
	return r.Message(r.messages-1, time.Now(), len(events), all)
}

func (r *Rank) apply(ev Event) {
	for _, tier := range r.blocks {
		if ev.Kind == event.Cleared {
			clear(tier)
		}
	}
	for i, h := range ev.Hashes {
		if ev.Kind == event.Removed {
			delete(r.blocks[ev.Tier], h)
			continue
		}
		r.blocks[ev.Tier][h] = Event{Kind: event.Stored, Tier: ev.Tier, HasParent: ev.HasParent, Parent: ev.Parent, Hashes: []uint64{h}, Locals: []uint64{ev.Locals[i]}}
		ev.HasParent, ev.Parent = true, h
	}
}

// Outrun keeps only the latest event, so that any gap before it needs a dump.
func (r *Rank) Outrun() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.recent = r.recent[max(0, len(r.recent)-1):]
}

// Dumps returns the number of dumps so far.
func (r *Rank) Dumps() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.dumps
}

// Recover appends the response to a recovery request. A dump has single blocks in no useful order, as Dynamo's
// lower tiers do.
func (r *Rank) Recover(dst, request []byte) []byte {
	var q struct {
		Worker uint64  `msgpack:"worker_id"`
		Rank   uint32  `msgpack:"dp_rank"`
		Start  *uint64 `msgpack:"start_event_id"`
	}
	if err := msgpack.Unmarshal(request, &q); err != nil || q.Worker != r.Worker || q.Rank != r.Rank {
		return msgp.AppendString(begin(dst, 1, "Error"), fmt.Sprintf("request %+v for %+v: %v", q, r.Identity, err))
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	var events [][]byte
	switch first := r.last + 1 - uint64(len(r.recent)); {
	case q.Start == nil || len(r.recent) == 0 || *q.Start < first:
		r.dumps++
		for _, tier := range r.blocks {
			for _, h := range slices.Sorted(maps.Keys(tier)) {
				events = append(events, r.AppendEvent(nil, uint64(len(events)), tier[h]))
			}
		}
		return AppendRecovered(dst, true, len(events), bytes.Join(events, nil), r.last)
	case *q.Start > r.last:
		dst = msgp.AppendUint64(begin(begin(dst, 1, "TooNew"), 3, "requested_start"), *q.Start)
		return number(number(dst, "requested_end", r.last), "newest_available", r.last)
	default:
		for _, ev := range r.recent[*q.Start-first:] {
			if ev.clears {
				events = nil
			}
			events = append(events, ev.encoded)
		}
		return AppendRecovered(dst, false, len(events), bytes.Join(events, nil), r.last)
	}
}
