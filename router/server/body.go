package server

import (
	"errors"
	"fmt"
	"io"
	"mime"
	"net/http"
	"os"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/server/internal/query"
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

func acceptsFormat(b query.Body, format int, msgpack bool) bool {
	switch format {
	case formatMsgpack:
		return msgpack
	case formatPacked:
		return b.Packable()
	}
	return format == formatJSON
}

var errNotJSON = &plainError{http.StatusUnsupportedMediaType, "expected a request with `Content-Type: application/json`"}

// parse reads the request body into c.req, using the fields that b accepts, and determines the dialect.
// msgpack is true for the routes on which the Mooncake conductor accepts msgpack.
func (c *call) parse(b query.Body, msgpack bool) (*query.Request, error) {
	format := bodyFormat(c.r.Header.Get("Content-Type"))
	if b.Packable() {
		c.w.Header()["Accept-Post"] = acceptPost
	}
	if !acceptsFormat(b, format, msgpack) {
		return nil, errNotJSON
	}
	if err := c.readBody(); err != nil {
		return nil, err
	}
	q := c.newRequest()
	q.Msgpack = format == formatMsgpack
	if c.route.query {
		if err := c.admitQuery(format); err != nil {
			return nil, err
		}
	}
	c.tokens = c.router.memory.tokens[c.class].Get().(*tokenMemory)
	q.Tokens = c.tokens.ids[:0]
	var err error
	if format == formatPacked {
		err = q.ParsePacked(b, c.body.raw)
	} else {
		err = q.Parse(b, c.body.raw)
	}
	if err != nil {
		return nil, err
	}
	c.model = q.Model()
	return q, q.Resolve()
}

// warnIgnoredFields reports the fields of a parsed body that b does not accept. Dynamo's
// contract fixes the response body, so the warning goes to a header and the log.
func (c *call) warnIgnoredFields(b query.Body) {
	names := c.req.IgnoredFields(b, c.body.raw)
	if list := strings.Join(names, ", "); list != "" {
		c.w.Header().Set("X-Kvcluster-Warning", "unknown fields ignored: "+list)
		c.router.log.Warn("unknown fields ignored; check their spelling",
			"route", c.route.path, "instance", fmt.Sprintf("%.64s", c.req.Instance), "fields", list)
	}
}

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
	c.large.Release()
	c.releaseBody()
	c.input.Release()
	c.readUntil(time.Now().Add(discardTimeout))
	scratch := c.router.memory.emptyBody(0)
	// io.Discard alone would read 8 KiB at a time. The response is the same if this fails.
	_, _ = io.CopyBuffer(struct{ io.Writer }{io.Discard}, io.LimitReader(c.r.Body, maxDiscardBytes), scratch.raw[:freeBytes])
	c.router.memory.bodies[0].Put(scratch)
	c.w.Header().Set("Connection", "close")
	return err
}

func (c *call) sizeError() error {
	return &plainError{http.StatusRequestEntityTooLarge, fmt.Sprintf("request body is larger than the limit of this route (%d MiB)", c.route.maxBody>>20)}
}

// bodyMemory and tokenMemory hold the large parts of a request. They are pooled apart from calls, so that queries
// that wait for other nodes do not each keep them, and the few in use stay in the CPU caches. They are pooled apart
// from each other, so that an incomplete body holds no memory for tokens.
type (
	bodyMemory  struct{ raw []byte }
	tokenMemory struct{ ids []uint32 }
)

// bodyBytes returns the memory of a parsed request's body and tokens.
func (c *call) bodyBytes() int64 { return int64(cap(c.body.raw) + 4*cap(c.req.Tokens)) }

// releaseBody invalidates the body's bytes, the tokens, and hashes that are in the body. It may be called again.
func (c *call) releaseBody() {
	if c.body == nil {
		return
	}
	if c.tokens != nil {
		c.input.Shrink(c.bodyBytes())
		c.tokens.ids = c.req.Tokens
		c.router.memory.tokens[c.class].Put(c.tokens)
		c.tokens = nil
		c.req.DropBody()
	}
	c.router.memory.bodies[c.class].Put(c.body)
	c.body = nil
}

var errSlowBody = &plainError{http.StatusRequestTimeout, "request body did not arrive in time"}

// readBody reads the whole body into c.body.
func (c *call) readBody() error {
	limit := c.route.maxBody
	if c.r.ContentLength > limit {
		if c.r.Header.Get("Expect") != "" {
			return c.sizeError() // the client waits for 100 Continue, so there is nothing to discard
		}
		return c.reject(c.sizeError())
	}
	c.body = c.router.memory.emptyBody(0)
	in := http.MaxBytesReader(c.w, c.r.Body, limit)
	var u *upload // nil while the body needs no admission
	for {
		if len(c.body.raw) == cap(c.body.raw) {
			if u == nil {
				u = newUpload(c)
			}
			if err := u.grow(); err != nil {
				return err
			}
		}
		buf := c.body.raw
		n, err := in.Read(buf[len(buf):cap(buf)])
		c.body.raw = buf[:len(buf)+n]
		switch {
		case u != nil && !u.progress.Arrived(n):
			return errSlowBody
		case err == nil:
		case err != io.EOF:
			return c.readError(err)
		case u != nil:
			return u.complete()
		default:
			return nil
		}
	}
}

func (c *call) readError(err error) error {
	var large *http.MaxBytesError
	switch {
	case errors.As(err, &large):
		return c.reject(c.sizeError())
	case errors.Is(err, os.ErrDeadlineExceeded):
		return errSlowBody
	}
	return &plainError{http.StatusBadRequest, "request body could not be read: " + err.Error()}
}

// acceptPost is the value of the Accept-Post header of the query routes.
var acceptPost = []string{"application/json, application/msgpack, " + api.PackedQuery}
