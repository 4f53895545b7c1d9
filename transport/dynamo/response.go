package dynamo

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"

	"github.com/tinylib/msgp/msgp"
)

const (
	// A Response reads windowBytes at a time. Its window grows only for a larger event, up to maxEventBytes,
	// which holds a store of over two million blocks.
	windowBytes, maxEventBytes = 128 << 10, 128 << 20
	// eventBytes is a lower estimate of a store without its blocks.
	eventBytes = 144
	// longestHeader is that of any msgpack value, in bytes.
	longestHeader = 9
)

// Response is the data of a response that is still arriving. Only a window of it is in memory.
type Response struct {
	// BeforeRead, if set, is called before each wait for more bytes.
	BeforeRead func()

	source io.Reader
	unread uint64 // bytes that source has yet to supply
	step   int    // the least size of the window
	window []byte
	r      reader // the unparsed end of the window
}

// windows has those of earlier responses, of up to keptWindow bytes.
var windows = sync.Pool{New: func() any { return new([]byte) }}

const keptWindow = 1 << 20

// NewResponse returns a Response of data that has arrived already.
func NewResponse(data []byte) *Response { return &Response{r: reader{rest: data}} }

// streamResponse is readResponse for Call.Read.
func streamResponse(source io.Reader, read func(*Response) error) error {
	if err := readPrologue(source); err != nil {
		return err
	}
	_, size, err := readHeader(source)
	if err != nil {
		return err
	}
	window := windows.Get().(*[]byte)
	s := &Response{source: source, unread: size, step: windowBytes, window: *window}
	defer func() {
		if cap(s.window) <= keptWindow {
			*window = s.window
			windows.Put(window)
		}
	}()
	for key := range s.fields {
		if key != "data" {
			s.skip()
			continue
		}
		if err := read(s); err != nil {
			return err
		}
		if s.unread <= maxHeader {
			_, _ = io.CopyN(io.Discard, source, int64(s.unread))
			readEpilogue(source)
		}
		return nil
	}
	return cmp.Or(s.r.err, errNoData)
}

// parse runs read on the next value, and again with more bytes as long as the window ends inside that value.
func (s *Response) parse(read func()) {
	for s.r.err == nil {
		rest := s.r.rest
		read()
		if s.r.err == nil || s.unread == 0 || !errors.Is(s.r.err, msgp.ErrShortBytes) && !truncated(rest) {
			return
		}
		s.extend(rest)
	}
}

// truncated reports whether b may end inside its first value.
func truncated(b []byte) bool {
	r := reader{rest: b}
	r.skip()
	return len(b) < longestHeader || errors.Is(r.err, msgp.ErrShortBytes)
}

// extend makes rest and further bytes the window.
func (s *Response) extend(rest []byte) {
	if len(rest) >= maxEventBytes {
		s.r = reader{err: fmt.Errorf("%w: an event has over %d bytes", ErrTooLarge, maxEventBytes)}
		return
	}
	if s.BeforeRead != nil {
		s.BeforeRead()
	}
	more := int(min(s.unread, uint64(max(s.step-len(rest), len(rest), min(cap(s.window), keptWindow)-len(rest)))))
	s.window = slices.Grow(append(s.window[:0], rest...), more)[:len(rest)+more]
	_, err := io.ReadFull(s.source, s.window[len(rest):])
	s.unread, s.r = s.unread-uint64(more), reader{rest: s.window, err: err}
}

// header reads the length of a map or an array.
func (s *Response) header(read func([]byte) (uint32, []byte, error)) (n uint32) {
	s.parse(func() {
		length, rest, err := read(s.r.rest)
		s.r.advance(rest, err)
		n = length
	})
	return n
}

// fields yields the keys of a map. The caller consumes each value.
func (s *Response) fields(yield func(key string) bool) {
	for n := s.header(msgp.ReadMapHeaderBytes); n > 0; n-- {
		var key string
		s.parse(func() { key = string(s.r.text()) })
		if s.r.err != nil || !yield(key) {
			return
		}
	}
}

func (s *Response) skip() (value []byte) {
	s.parse(func() { value = s.r.skip() })
	return value
}

// RecoveryHandler receives the response to a RecoveryRequest. An error ends the response.
type RecoveryHandler struct {
	// OnDump is called before the events of a dump, with an estimate of their blocks. These events come in no
	// useful order, and their IDs mean nothing.
	OnDump func(blocks uint64) error
	// OnEvent must not keep the event.
	OnEvent func(*Event) error
}

// ReadRecovery is ParseRecovery, one event at a time. It returns Recovery.Last.
func (s *Response) ReadRecovery(h RecoveryHandler) (last uint64, err error) {
	for variant := range s.fields {
		if variant == "Events" || variant == "TreeDump" {
			return s.recovered(h, variant == "TreeDump")
		}
		whole := append(msgp.AppendString(msgp.AppendMapHeader(nil, 1), variant), s.skip()...)
		found, err := ParseRecovery(whole)
		return found.Last, cmp.Or(s.r.err, err)
	}
	return 0, cmp.Or(s.r.err, errNoData)
}

func (s *Response) recovered(h RecoveryHandler, dump bool) (last uint64, err error) {
	listed := false
	for key := range s.fields {
		switch {
		case key == "events" && !listed:
			listed = true
			s.events(h, dump)
		case key == "last_event_id":
			s.parse(func() { last = s.r.uint() })
		default:
			s.skip()
		}
	}
	if s.r.err == nil && (!listed || last > maxEventID) {
		return 0, malformed("a response lacks its events, or has the invalid event ID %d", last)
	}
	return last, s.r.err
}

func (s *Response) events(h RecoveryHandler, dump bool) {
	n := uint64(s.header(msgp.ReadArrayHeaderBytes))
	if size := s.unread + uint64(len(s.r.rest)); dump && s.r.err == nil {
		s.r.err = h.OnDump(max(n, (size-min(size, n*eventBytes))/uint64(blockBytes)))
	}
	var d Decoder
	var ev Event
	for ; n > 0 && s.r.err == nil; n-- {
		s.parse(func() {
			from := s.r.rest
			d.Reset()
			ev.ID = d.event(&s.r)
			ev.Payload, ev.Batch = from[:len(from)-len(s.r.rest)], d.batch
		})
		switch {
		case s.r.err != nil:
		case !dump && (ev.ID == 0 || ev.ID > maxEventID):
			s.r.err = malformed("invalid event ID %d", ev.ID)
		default:
			s.r.err = h.OnEvent(&ev)
		}
	}
}
