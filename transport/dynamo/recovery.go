package dynamo

import (
	"fmt"

	"github.com/tinylib/msgp/msgp"
)

// RecoveryRequest asks a rank for its events from start on. The start 0 asks for a dump. So does, in effect, a
// start that has left the worker's buffer of 1,024 events.
func RecoveryRequest(worker uint64, rank uint32, start uint64) []byte {
	b := msgp.AppendMapHeader(nil, 5)
	b = msgp.AppendUint64(msgp.AppendString(b, "worker_id"), worker)
	b = msgp.AppendUint32(msgp.AppendString(b, "dp_rank"), rank)
	b = msgp.AppendString(b, "start_event_id")
	if start == 0 {
		b = msgp.AppendNil(b)
	} else {
		b = msgp.AppendUint64(b, start)
	}
	b = msgp.AppendNil(msgp.AppendString(b, "end_event_id"))
	return msgp.AppendBool(msgp.AppendString(b, "supports_tree_dump_failed"), true)
}

// Recovery is a worker's response to a RecoveryRequest. It aliases the response. If it has neither events nor a
// dump, the worker has not recorded the requested event yet.
type Recovery struct {
	// Events begin at the requested ID, or at the latest clear after it.
	Events Events
	// Dump, if not nil, is the whole cache as of the event Last, for Decoder.Decode. It may include the effects
	// of later events, which then apply a second time without harm.
	Dump []byte
	Last uint64 // the ID of the worker's latest event; 0 = none
}

// ParseRecovery reads a response. A failure that the worker reports is an error too.
func ParseRecovery(response []byte) (out Recovery, err error) {
	r := reader{rest: response}
	var variant string
	var events, message []byte
	for key := range r.fields {
		variant = string(key)
		if r.is(msgp.StrType) {
			message = r.text()
			continue
		}
		for key := range r.fields {
			switch string(key) {
			case "events":
				events = r.skip()
			case "last_event_id", "newest_available":
				out.Last = r.uint()
			case "message":
				message = r.text()
			default:
				r.skip()
			}
		}
	}
	list := reader{rest: events}
	n := list.array()
	switch {
	case r.err != nil:
		return Recovery{}, r.err
	case out.Last > maxEventID:
		return Recovery{}, malformed("invalid event ID %d", out.Last)
	case variant == "TooNew":
		return out, nil
	case variant == "Events":
		out.Events = Events{n, list.rest}
	case variant == "TreeDump":
		out.Dump = events
	default:
		return Recovery{}, fmt.Errorf("the worker responded with %.40q: %.200q", variant, message)
	}
	return out, list.err
}
