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
	q, _ := c.router.bodies.Get().(*request)
	if q == nil {
		q = &request{}
	}
	q.reset()
	q.msgpack = format == formatMsgpack
	c.req, q.tokens = q, c.body.tokens[:0]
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
// or it fails with 408. Otherwise a few slow clients could block all other large queries.
const (
	minLargeBodyRate = 256 << 10
	largeBodyGrace   = time.Second
)

// readUntil sets the deadline for reading the body. It does nothing on a connection without deadlines, which
// only tests have.
func (c *call) readUntil(t time.Time) { _ = http.NewResponseController(c.w).SetReadDeadline(t) }

// maxDiscardBytes and discardTimeout bound how much of an oversized body is read and discarded.
const (
	maxDiscardBytes = 64 << 20
	discardTimeout  = 5 * time.Second
)

// tooLarge rejects an oversized body. It discards the rest of the body first, because many clients read the
// response only after sending everything, and would otherwise see a broken connection.
func (c *call) tooLarge() error {
	c.releaseLarge()
	c.readUntil(time.Now().Add(discardTimeout))
	_, _ = io.CopyN(io.Discard, c.r.Body, maxDiscardBytes) // the response is the same if this fails
	c.w.Header().Set("Connection", "close")
	return c.sizeError()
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

// releaseBody invalidates the body's bytes, the tokens, and hashes that are in the body. It may be called again.
func (c *call) releaseBody() {
	if c.body == nil {
		return
	}
	if c.req != nil {
		c.body.tokens, c.req.tokens = c.req.tokens, nil
		if c.req.inBody {
			c.req.hashes[0] = nil
		}
	}
	c.router.memory.Put(c.body)
	c.body = nil
}

// readBody reads the whole body into c.body.
func (c *call) readBody() error {
	limit := c.route.maxBody
	if c.r.ContentLength > limit {
		if c.r.Header.Get("Expect") != "" {
			return c.sizeError() // the client waits for 100 Continue, so there is nothing to discard
		}
		return c.tooLarge()
	}
	end := time.Now().Add(c.router.cfg.ReadTimeout)
	var due time.Time // for a large body, the deadline of the next read
	if c.body, _ = c.router.memory.Get().(*bodyMemory); c.body == nil {
		c.body = &bodyMemory{}
	}
	buf := c.body.raw[:0]
	if n := c.r.ContentLength; n > 0 && int64(cap(buf)) < n+1 {
		// Content-Length is untrusted, so at most largeBody bytes are allocated before data arrives.
		buf = make([]byte, 0, min(max(n+1, 2*int64(cap(buf))), largeBody))
	}
	in := http.MaxBytesReader(c.w, c.r.Body, limit)
	for {
		if !c.large && len(buf) >= largeBody { // received bytes count, so a header alone takes no token
			if err := c.acquireLarge(); err != nil {
				return err
			}
			due = time.Now().Add(largeBodyGrace)
		}
		if c.large && due.Before(end) {
			c.readUntil(due)
		}
		if len(buf) == cap(buf) {
			buf = append(make([]byte, 0, min(max(2*int64(len(buf)), 512), limit+1)), buf...)
		}
		n, err := in.Read(buf[len(buf):cap(buf)])
		buf = buf[:len(buf)+n]
		due = due.Add(time.Duration(n) * time.Second / minLargeBodyRate)
		if err == nil {
			continue
		}
		c.body.raw = buf
		var large *http.MaxBytesError
		switch {
		case err == io.EOF:
			if c.large {
				c.readUntil(end) // net/http keeps reading to detect a disconnect
			}
			return nil
		case errors.As(err, &large):
			return c.tooLarge()
		case errors.Is(err, os.ErrDeadlineExceeded):
			return &plainError{http.StatusRequestTimeout, "request body did not arrive in time"}
		}
		return &plainError{http.StatusBadRequest, "request body could not be read: " + err.Error()}
	}
}
