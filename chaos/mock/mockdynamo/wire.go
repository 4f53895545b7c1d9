package mockdynamo

import (
	"encoding/binary"
	"time"

	"github.com/tinylib/msgp/msgp"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/event"
)

var tiers = [...]string{"device", "host_pinned", "disk", "external"}

// Event is a store, a removal or a clear.
type Event struct {
	Kind           event.Kind
	Tier           indexer.Tier // Device for a clear
	HasParent      bool
	Parent         uint64
	Hashes, Locals []uint64
	Recurrent      bool // it belongs to a Mamba group, which dumps omit
}

// Identity names one run of a rank.
type Identity struct {
	Worker    uint64
	Rank      uint32
	Publisher uint64
}

// begin appends the header of a map and its first key.
func begin(b []byte, fields uint32, key string) []byte {
	return msgp.AppendString(msgp.AppendMapHeader(b, fields), key)
}

func number(b []byte, key string, n uint64) []byte {
	return msgp.AppendUint64(msgp.AppendString(b, key), n)
}

func text(b []byte, key, value string) []byte {
	return msgp.AppendString(msgp.AppendString(b, key), value)
}

// AppendEvent appends the event with the given ID.
func (who Identity) AppendEvent(b []byte, id uint64, ev Event) []byte {
	b = msgp.AppendUint64(begin(b, 4, "worker_id"), who.Worker)
	b = text(text(b, "storage_tier", tiers[ev.Tier]), "residency_domain", "worker")
	b = msgp.AppendString(b, "event")
	if ev.Recurrent {
		b = msgp.AppendString(msgp.AppendString(begin(b, 4, "cache_group"), "recurrent"), "event_id")
	} else {
		b = begin(b, 3, "event_id")
	}
	b = msgp.AppendString(msgp.AppendUint64(b, id), "data")
	switch ev.Kind {
	case event.Cleared:
		b = msgp.AppendString(b, "cleared")
	case event.Removed:
		b = msgp.AppendArrayHeader(begin(begin(b, 1, "removed"), 1, "block_hashes"), uint32(len(ev.Hashes)))
		for _, h := range ev.Hashes {
			b = msgp.AppendUint64(b, h)
		}
	default:
		b = begin(begin(b, 1, "stored"), 3, "parent_hash")
		if ev.HasParent {
			b = msgp.AppendUint64(b, ev.Parent)
		} else {
			b = msgp.AppendNil(b)
		}
		b = msgp.AppendNil(msgp.AppendString(b, "start_position"))
		b = msgp.AppendArrayHeader(msgp.AppendString(b, "blocks"), uint32(len(ev.Hashes)))
		for i, h := range ev.Hashes {
			b = msgp.AppendUint64(append(b, "\x83\xaablock_hash"...), h)
			b = msgp.AppendUint64(append(b, "\xabtokens_hash"...), ev.Locals[i])
			b = append(b, "\xadmm_extra_info\xc0"...)
		}
	}
	return number(b, "dp_rank", uint64(who.Rank))
}

// Message returns the frames of a message with n encoded events.
func (who Identity) Message(sequence uint64, at time.Time, n int, events []byte) [][]byte {
	return who.envelope("kv-events", sequence, at, msgp.AppendArrayHeader(nil, uint32(n)), events)
}

// Envelope returns the frames of a message of any topic.
func (who Identity) Envelope(topic string, sequence uint64, at time.Time, payload []byte) [][]byte {
	return who.envelope(topic, sequence, at, nil, payload)
}

func (who Identity) envelope(topic string, sequence uint64, at time.Time, list, events []byte) [][]byte {
	b := msgp.AppendUint64(begin(append(make([]byte, 0, len(events)+128), 1, 0, 0, 0, 0), 5, "publisher_id"), who.Publisher)
	b = text(number(number(b, "sequence", sequence), "published_at", uint64(at.UnixMilli())), "topic", topic)
	b = append(append(msgp.AppendBytesHeader(msgp.AppendString(b, "payload"), uint32(len(list)+len(events))), list...), events...)
	binary.BigEndian.PutUint32(b[1:], uint32(len(b)-5))
	return [][]byte{[]byte(topic), binary.BigEndian.AppendUint64(nil, who.Publisher), binary.BigEndian.AppendUint64(nil, sequence), b}
}

// AppendRecovered appends a recovery response with n encoded events: a dump, or the events up to last.
func AppendRecovered(b []byte, dump bool, n int, events []byte, last uint64) []byte {
	if dump {
		b = begin(begin(b, 1, "TreeDump"), 3, "events")
	} else {
		b = begin(begin(b, 1, "Events"), 2, "events")
	}
	b = number(append(msgp.AppendArrayHeader(b, uint32(n)), events...), "last_event_id", last)
	if dump {
		b = text(b, "reset_scope", "all")
	}
	return b
}
