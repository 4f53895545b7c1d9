package mockdynamo

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"sync"

	"github.com/tidwall/gjson"
)

// Stream is a response that is encoded while it is sent. Write writes exactly Size bytes.
type Stream struct {
	Size  int
	Write func(io.Writer) error
}

// ServeStreams responds to the requests at l, whose bodies it passes to handle. Unlike Serve, it holds no response
// in memory, and waits for a slow caller. It returns once l is closed and ctx has ended.
func ServeStreams(ctx context.Context, l net.Listener, handle func(body []byte) Stream) {
	var running sync.WaitGroup
	defer running.Wait()
	for {
		conn, err := l.Accept()
		if err != nil {
			return
		}
		running.Go(func() {
			defer conn.Close()
			defer context.AfterFunc(ctx, func() { conn.Close() })()
			for {
				caller, body, err := readRequest(conn)
				if err != nil {
					return
				}
				_, _ = conn.Write(make([]byte, 4))                        // the acknowledgement; the next read shows a failure
				running.Go(func() { _ = handle(body).send(ctx, caller) }) // callers may be killed
			}
		})
	}
}

const messageHead, maxRequestPart = 24, 64 << 10

var errRequest = errors.New("malformed recovery request")

// readRequest reads a frame, and returns its connection info and its body.
func readRequest(r io.Reader) (caller gjson.Result, body []byte, err error) {
	var part []byte
	for _, width := range []int{2, 2, 4} { // of the lengths of path, headers and message
		var length [8]byte
		_, err := io.ReadFull(r, length[8-width:])
		n := binary.BigEndian.Uint64(length[:])
		if err != nil || n > maxRequestPart {
			return caller, nil, errors.Join(errRequest, err)
		}
		part = make([]byte, n)
		if _, err := io.ReadFull(r, part); err != nil {
			return caller, nil, err
		}
	}
	if len(part) < messageHead || binary.BigEndian.Uint64(part) > uint64(len(part)-messageHead) {
		return caller, nil, errRequest
	}
	end := messageHead + binary.BigEndian.Uint64(part)
	return gjson.Parse(gjson.GetBytes(part[messageHead:end], "connection_info.info").Str), part[end:], nil
}

func (s Stream) send(ctx context.Context, caller gjson.Result) error {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", caller.Get("address").Str)
	if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	w := bufio.NewWriterSize(conn, min(1024+s.Size, 256<<10)) // keeps its first error for Flush
	message := func(header, body string, more int) {
		_ = binary.Write(w, binary.BigEndian, []uint64{uint64(len(header)), uint64(len(body) + more), 0})
		_, _ = w.WriteString(header + body)
	}
	const tail = "\xaecomplete_final\xc2"
	message(`{"subject":`+caller.Get("subject").Raw+`,"stream_type":"response"}`, "", 0)
	message(`{"error":null}`, "", 0)
	message("", "\x82\xa4data", s.Size+len(tail))
	if err := s.Write(w); err != nil {
		return err
	}
	_, _ = w.WriteString(tail)
	message("", "\x81\xaecomplete_final\xc3", 0)
	message(`"sentinel"`, "", 0)
	if err := w.Flush(); err != nil {
		return err
	}
	_, err = io.Copy(io.Discard, conn) // the caller closes first
	return err
}
