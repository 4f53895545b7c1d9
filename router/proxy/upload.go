package proxy

import (
	"errors"
	"io"
	"net/http"
	"os"
	"time"

	"github.com/kvcluster/kvcluster/router/routing/budget"
	"github.com/kvcluster/kvcluster/router/routing/request"
)

// These limit the time for a whole body and for a pause in it. Waits for memory do not count.
const (
	bodyTimeout     = time.Minute
	bodyIdleTimeout = 10 * time.Second
)

const (
	// maxStreams limits the requests on one HTTP/2 connection. It is the default of net/http.
	maxStreams = 250
	// streamWindow bounds the unread bytes of one HTTP/2 stream.
	streamWindow = 256 << 10
	// connectionWindow holds the windows of all streams. With less, the unread bytes of the streams that wait for
	// memory would stop those whose memory they wait for.
	connectionWindow = maxStreams * streamWindow
)

// waitingWindows bounds the unread bytes of the HTTP/2 uploads that wait for memory. A connection may fill all the
// streams that it was offered.
func waitingWindows(bodyMemory int) int64 { return int64(max(bodyMemory/2, connectionWindow)) }

func http2Config() *http.HTTP2Config {
	return &http.HTTP2Config{
		MaxConcurrentStreams:          maxStreams,
		MaxReceiveBufferPerStream:     streamWindow,
		MaxReceiveBufferPerConnection: connectionWindow,
		MaxReadFrameSize:              16 << 10,
	}
}

// readBody reads a request's whole body. Every connection of net/http supports read deadlines.
func (p *Proxy) readBody(w http.ResponseWriter, r *http.Request, body *budget.Body) *request.Error {
	flow := http.NewResponseController(w)
	end := time.Now().Add(bodyTimeout)
	buffer := buffers.Get()
	defer buffers.Put(buffer)
	for received := int64(0); ; {
		_ = flow.SetReadDeadline(time.Now().Add(min(bodyIdleTimeout, time.Until(end))))
		n, err := r.Body.Read(buffer)
		received += int64(n)
		p.core.NoteProgress()
		switch {
		case errors.Is(err, io.EOF):
			_ = flow.SetReadDeadline(time.Time{}) // an expired deadline would cancel a long generation
			return body.Finish(r.Context(), buffer[:n])
		case errors.Is(err, os.ErrDeadlineExceeded):
			return budget.ErrSlowBody
		case err != nil:
			return request.NewError(http.StatusBadRequest, "invalid_body", "cannot read the request body: %v", err)
		}
		refusal := body.TryAppend(buffer[:n])
		if refusal == budget.ErrOverloaded {
			_ = flow.SetReadDeadline(time.Time{}) // in HTTP/2 it would end the stream even without a read
			began := time.Now()
			refusal = p.awaitMemory(r, body, buffer[:n], received)
			end = end.Add(time.Since(began))
		}
		if refusal != nil {
			return refusal
		}
	}
}

// awaitMemory appends a chunk once there is memory for it. Meanwhile an HTTP/2 stream fills its window in this
// process.
func (p *Proxy) awaitMemory(r *http.Request, body *budget.Body, chunk []byte, received int64) *request.Error {
	if r.ProtoMajor == 2 {
		unread := int64(streamWindow)
		if r.ContentLength > 0 {
			unread = min(unread, r.ContentLength-received)
		}
		if !p.windows.TryAcquire(unread) {
			return budget.ErrOverloaded
		}
		defer p.windows.Release(unread)
	}
	return body.Append(r.Context(), chunk)
}
