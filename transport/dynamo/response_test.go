package dynamo

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"testing"

	"github.com/tinylib/msgp/msgp"
)

func transcript(s *Response) (text string, err error) {
	last, err := s.ReadRecovery(RecoveryHandler{
		OnDump: func(blocks uint64) error { text += fmt.Sprintln("dump", blocks); return nil },
		OnEvent: func(ev *Event) error {
			text += fmt.Sprintln(ev.ID, ev.Payload, len(ev.Batch.Events))
			return nil
		},
	})
	return fmt.Sprint(text, last), err
}

// The result does not depend on where the windows end.
func FuzzResponse(f *testing.F) {
	r := recorded(f)
	for step := range uint8(30) {
		f.Add([][]byte{r.Dump, r.Events, r.TooNew}[step%3], step)
	}
	f.Fuzz(func(t *testing.T, data []byte, step uint8) {
		want, wantErr := transcript(NewResponse(data))
		got, err := transcript(&Response{source: bytes.NewReader(data), unread: uint64(len(data)), step: int(step) + 1})
		if (err == nil) != (wantErr == nil) || err == nil && got != want {
			t.Fatalf("got %s, %v; want %s, %v", got, err, want, wantErr)
		}
	})
}

func TestRecordedResponsesStream(t *testing.T) {
	r := recorded(t)
	for _, data := range [][]byte{r.Dump, r.Events, r.TooNew} {
		whole, err := ParseRecovery(data)
		must(t, err)
		var events []byte
		h := RecoveryHandler{OnDump: func(uint64) error { return nil }, OnEvent: func(ev *Event) error { events = append(events, ev.Payload...); return nil }}
		last, err := NewResponse(data).ReadRecovery(h)
		_, dumped, _ := msgp.ReadArrayHeaderBytes(whole.Dump)
		if err != nil || last != whole.Last || !bytes.Equal(events, slices.Concat(dumped, whole.Events.rest)) {
			t.Errorf("%.20q: %d bytes up to event %d, %v", data, len(events), last, err)
		}
		if _, err := NewResponse(data[:len(data)-1]).ReadRecovery(h); err == nil {
			t.Errorf("%.20q: no error without the last byte", data)
		}
	}
}

func TestDumpAboveMaxResponse(t *testing.T) {
	event := msgp.AppendBytes([]byte("\x81\xa1x"), make([]byte, 60<<10))
	n := MaxResponse/len(event) + 1
	head := msgp.AppendArrayHeader([]byte("\x81\xa8TreeDump\x81\xa6events"), uint32(n))
	parts := []io.Reader{bytes.NewReader(head)}
	for range n {
		parts = append(parts, bytes.NewReader(event))
	}
	s := &Response{source: io.MultiReader(parts...), unread: uint64(len(head) + n*len(event)), step: windowBytes}
	_, err := s.ReadRecovery(RecoveryHandler{OnDump: func(uint64) error { return nil }, OnEvent: func(*Event) error { n--; return nil }})
	if err != nil || n != 0 || cap(s.window) > 2*windowBytes {
		t.Errorf("%d events are left, in a window of %d bytes: %v", n, cap(s.window), err)
	}
}

func TestOverloadedServerIsBusy(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	defer l.Close()
	go acceptAll(l, func(conn net.Conn) {
		defer conn.Close()
		_, _, _ = readFrame(nil, conn)
		_ = acknowledge(conn, "Server overloaded: worker at capacity")
	})
	var c Caller
	defer c.Close()
	if _, err := c.Call(t.Context(), Call{Address: l.Addr().String()}); !errors.Is(err, ErrBusy) {
		t.Errorf("got %v", err)
	}
}
