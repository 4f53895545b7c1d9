package router

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"mime"
	"net/http"
	"os"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/internal/wire"
)

const (
	formatJSON = iota
	formatMsgpack
	formatPacked
	formatOther
)

// bodyFormat returns the body format for a content type.
func bodyFormat(contentType string) int {
	switch contentType { // ParseMediaType allocates
	case "application/json":
		return formatJSON
	case api.PackedQuery:
		return formatPacked
	}
	media, _, err := mime.ParseMediaType(contentType)
	if err != nil {
		return formatOther
	}
	sub, isApp := strings.CutPrefix(media, "application/")
	switch {
	case !isApp:
		return formatOther
	case sub == "json" || strings.HasSuffix(sub, "+json"):
		return formatJSON
	case sub == "msgpack" || sub == "x-msgpack" || sub == "vnd.msgpack":
		return formatMsgpack
	case media == api.PackedQuery:
		return formatPacked
	}
	return formatOther
}

var errNotJSON = &plainError{http.StatusUnsupportedMediaType, "expected a request with `Content-Type: application/json`"}

// parse reads the request body into c.req, using the fields that b accepts, and determines the dialect.
// msgpack is true for the routes on which the Mooncake conductor accepts msgpack.
func (c *call) parse(b body, msgpack bool) (*request, error) {
	format := bodyFormat(c.r.Header.Get("Content-Type"))
	if b.packed != 0 {
		c.w.Header()["Accept-Post"] = acceptPost
	}
	if format == formatOther || format == formatMsgpack && !msgpack || format == formatPacked && b.packed == 0 {
		return nil, errNotJSON
	}
	if err := c.readBody(); err != nil {
		return nil, err
	}
	q := c.newRequest()
	q.msgpack = format == formatMsgpack
	q.tokens = c.body.tokens[:0]
	var err error
	if format == formatPacked {
		err = b.parsePacked(c.body.raw, q)
	} else {
		err = b.parse(c.bodyValue(), q)
	}
	if err != nil {
		return nil, err
	}
	c.model = q.model()
	return q, q.resolve()
}

// maxIgnoredFields bounds the field names in one warning.
const maxIgnoredFields = 8

// warnIgnoredFields reports the fields of a parsed body that b does not accept. Dynamo's
// contract fixes the response body, so the warning goes to a header and the log.
func (c *call) warnIgnoredFields(b body) {
	var names []string
	v := c.bodyValue()
	_ = v.Object(func(key []byte) error { // parse has validated the body
		if f, known := fieldByName[string(key)]; (!known || !b.accept.has(f)) && len(names) < maxIgnoredFields {
			names = append(names, fmt.Sprintf("%+.64q", key))
		}
		return v.Skip()
	})
	if list := strings.Join(names, ", "); list != "" {
		c.w.Header().Set("X-Kvcluster-Warning", "unknown fields ignored: "+list)
		c.router.log.Warn("unknown fields ignored; check their spelling", "route", c.route.path, "instance", fmt.Sprintf("%.64s", c.req.instance), "fields", list)
	}
}

func (c *call) bodyValue() wire.Value {
	if c.req.msgpack {
		return wire.NewMsgpack(c.body.raw)
	}
	return wire.NewJSON(bytes.TrimPrefix(c.body.raw, []byte("\ufeff"))) // curl sends a file's byte-order mark
}

// largeBody is the size in bytes from which a body counts against Config.MaxLargeBodies.
const largeBody = 256 << 10

// acquireLarge takes a token of Router.large, waiting at most Config.QueueTimeout.
func (c *call) acquireLarge() error {
	select {
	case c.router.large <- struct{}{}:
		c.large = true
		return nil
	default:
	}
	timer := time.NewTimer(c.router.cfg.QueueTimeout)
	defer timer.Stop()
	select {
	case c.router.large <- struct{}{}:
		c.large = true
		return nil
	case <-c.r.Context().Done():
	case <-timer.C:
	}
	return &apiError{status: http.StatusServiceUnavailable, text: "too many large requests at the same time, try again"}
}

func (c *call) releaseLarge() {
	if c.large {
		<-c.router.large
		c.large = false
	}
}

// After largeBodyGrace, a request that holds a large-body token must average minLargeBodyRate bytes per second,
// or it fails with 408. Otherwise a few slow clients could block all other large queries. A smaller admitted
// body blocks fewer, and gets smallBodyGrace.
const (
	minLargeBodyRate = 256 << 10
	largeBodyGrace   = time.Second
	smallBodyGrace   = 5 * time.Second
)

// readUntil sets the deadline for reading the body. It does nothing on a connection without deadlines, which
// only tests have.
func (c *call) readUntil(t time.Time) { _ = http.NewResponseController(c.w).SetReadDeadline(t) }

// maxDiscardBytes and discardTimeout bound how much of a rejected body is read and discarded.
const (
	maxDiscardBytes = 64 << 20
	discardTimeout  = 5 * time.Second
)

// reject returns the error for an unread body. It discards the rest of the body first, because many clients read the
// response only after sending everything, and would otherwise see a broken connection.
func (c *call) reject(err error) error {
	c.releaseLarge()
	c.releaseBody()
	c.input.Release()
	c.readUntil(time.Now().Add(discardTimeout))
	buffer := c.router.memory.bodies[0].Get().(*bodyMemory)
	buffer.reset(0)
	// io.Discard alone would read 8 KiB at a time. The response is the same if this fails.
	_, _ = io.CopyBuffer(struct{ io.Writer }{io.Discard}, io.LimitReader(c.r.Body, maxDiscardBytes), buffer.raw[:freeBytes])
	c.router.memory.bodies[0].Put(buffer)
	c.w.Header().Set("Connection", "close")
	return err
}

func (c *call) sizeError() error {
	return &plainError{http.StatusRequestEntityTooLarge, fmt.Sprintf("request body is larger than the limit of this route (%d MiB)", c.route.maxBody>>20)}
}

// bodyMemory holds the large parts of a request. It is pooled apart from calls, so that queries
// that wait for other nodes do not each keep one, and the few in use stay in the CPU caches.
type bodyMemory struct {
	raw    []byte   // the body as received
	tokens []uint32 // backs request.tokens
}

func (b *bodyMemory) bytes(q *request) int64 { return int64(cap(b.raw) + 4*cap(q.tokens)) }

// releaseBody invalidates the body's bytes, the tokens, and hashes that are in the body. It may be called again.
func (c *call) releaseBody() {
	if c.body == nil {
		return
	}
	if c.req != nil {
		c.input.Resize(max(0, c.input.Bytes()-c.body.bytes(c.req)))
		c.body.tokens, c.req.tokens = c.req.tokens, nil
		if c.req.inBody {
			c.req.hashes[0] = nil
		}
	}
	c.router.memory.bodies[c.class].Put(c.body)
	c.body = nil
}

// readBody reads the whole body into c.body.
func (c *call) readBody() error {
	limit := c.route.maxBody
	if c.r.ContentLength > limit {
		if c.r.Header.Get("Expect") != "" {
			return c.sizeError() // the client waits for 100 Continue, so there is nothing to discard
		}
		return c.reject(c.sizeError())
	}
	end := time.Now().Add(c.router.cfg.ReadTimeout)
	var due time.Time // for an admitted body, the deadline of the next read
	c.body = c.router.memory.bodies[0].Get().(*bodyMemory)
	c.body.reset(0)
	in := http.MaxBytesReader(c.w, c.r.Body, limit)
	for {
		if c.bodyShouldGrow() {
			if err := c.growBody(); err != nil {
				return c.reject(err)
			}
			due = time.Now().Add(smallBodyGrace)
			if c.large {
				due = time.Now().Add(largeBodyGrace)
			}
		}
		if due.After(end) {
			due = end
		}
		if c.class > 0 {
			c.readUntil(due)
		}
		buf := c.body.raw
		n, err := in.Read(buf[len(buf):cap(buf)])
		c.body.raw = buf[:len(buf)+n]
		due = due.Add(time.Duration(n) * time.Second / minLargeBodyRate)
		if err == nil {
			continue
		}
		var large *http.MaxBytesError
		switch {
		case err == io.EOF:
			if c.class > 0 {
				c.readUntil(end) // net/http keeps reading to detect a disconnect
			}
			return nil
		case errors.As(err, &large):
			return c.reject(c.sizeError())
		case errors.Is(err, os.ErrDeadlineExceeded):
			return &plainError{http.StatusRequestTimeout, "request body did not arrive in time"}
		}
		return &plainError{http.StatusBadRequest, "request body could not be read: " + err.Error()}
	}
}

// reset empties the body. The spare byte lets a read find the end of a body that fills its class.
func (b *bodyMemory) reset(class sizeClass) {
	if b.raw == nil {
		b.raw = make([]byte, class.bytes()+1)
	}
	b.raw = b.raw[:0]
}

// bodyShouldGrow counts received bytes, so a header alone takes no memory. A body of a declared, moderate length
// grows after the bytes that came with its header, which saves a read and a copy.
func (c *call) bodyShouldGrow() bool {
	const withHeader = 2 << 10
	received, declared := len(c.body.raw), c.r.ContentLength
	if c.class == 0 && declared > freeBytes && declared <= largeBody {
		return received >= withHeader
	}
	return received == cap(c.body.raw)
}

// growBody waits for the memory of the whole body, and moves its beginning there.
func (c *call) growBody() error {
	class := classOf(c.expectedLength())
	if refusal := c.admit(&c.input, class.kind(), bodyFactor*class.bytes(), c.router.cfg.QueueTimeout); refusal != nil {
		return refusal
	}
	if !c.large && class.bytes() > largeBody {
		if err := c.acquireLarge(); err != nil {
			return err
		}
	}
	grown := c.router.memory.bodies[class].Get().(*bodyMemory)
	grown.reset(class)
	grown.raw = append(grown.raw, c.body.raw...)
	c.releaseBody()
	c.body = grown
	c.class = class
	return nil
}

// expectedLength returns the declared length of the body. Without one, it assumes the longest of the next kind.
func (c *call) expectedLength() int64 {
	for _, length := range [...]int64{c.r.ContentLength, largeBody, hugeBody} {
		if length >= int64(len(c.body.raw)) {
			return length
		}
	}
	return c.route.maxBody
}
