package server

import (
	"context"
	"errors"
	"net/http"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/internal/wire"
	"github.com/kvcluster/kvcluster/router/server/internal/query"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// apiError is an error that is sent as {"error": text}, in JSON or, to msgpack clients, in msgpack.
type apiError struct {
	status int
	text   string
	field  string // for Mooncake clients: the invalid field
	index  int    // 1 + the index of the field's invalid element; 0 = none
	reason string // code for msgpack clients; "" = derived from the status
}

func (e *apiError) reasonCode() string {
	switch {
	case e.reason != "":
		return e.reason
	case e.status == http.StatusBadRequest:
		return "invalid_value"
	case e.status == http.StatusConflict:
		return "invalid_registration"
	case e.status == http.StatusNotFound:
		return "not_found"
	case e.status == http.StatusServiceUnavailable:
		return "unavailable"
	}
	return "internal"
}

func (e *apiError) Error() string { return e.text }

// plainError is any other error that is sent as plain text.
type plainError struct {
	status int
	text   string
}

func (e *plainError) Error() string { return e.text }

// writeError sends the response for err. An error from the Cluster is mapped to a status by its sentinel. Its
// text is sent unchanged, because it is part of the HTTP contract.
func (c *call) writeError(err error) {
	var (
		refusal *apiError
		plain   *plainError
		invalid *query.InvalidError
		packing *query.PackingError
		shape   *query.ShapeError
		body    *wire.Error
	)
	switch {
	case errors.As(err, &refusal):
		c.writeAPIError(refusal)
	case errors.As(err, &invalid):
		c.writeAPIError(&apiError{status: http.StatusBadRequest, text: invalid.Text, field: invalid.Field, reason: invalid.Reason})
	case errors.As(err, &packing):
		c.text(http.StatusBadRequest, packing.Error())
	case errors.As(err, &plain):
		c.text(plain.status, plain.text)
	case c.isMsgpack() && (errors.As(err, &shape) || errors.As(err, &body)):
		c.writeMsgpackFault(err, body)
	case errors.As(err, &shape), errors.As(err, &body) && body.Shape: // as the web framework of Dynamo's server does
		c.text(http.StatusUnprocessableEntity, "JSON body of the wrong shape: "+err.Error())
	case errors.As(err, &body):
		c.text(http.StatusBadRequest, "body is not JSON: "+err.Error())
	case errors.Is(err, catalog.ErrConflict):
		c.writeAPIError(&apiError{status: http.StatusConflict, text: err.Error()})
	case errors.Is(err, catalog.ErrNotFound):
		c.writeAPIError(&apiError{status: http.StatusNotFound, text: err.Error()})
	case errors.Is(err, catalog.ErrInvalid), errors.Is(err, catalog.ErrEndpoint):
		c.writeAPIError(&apiError{status: http.StatusBadRequest, text: err.Error()})
	case errors.Is(err, catalog.ErrExhausted):
		c.w.Header().Set(api.ExhaustedHeader, "true")
		c.writeAPIError(&apiError{status: http.StatusServiceUnavailable, text: err.Error()})
	case errors.Is(err, ErrUnavailable), errors.Is(err, indexer.ErrClosed),
		errors.Is(err, context.DeadlineExceeded), errors.Is(err, context.Canceled):
		c.writeAPIError(&apiError{status: http.StatusServiceUnavailable, text: err.Error()})
	default:
		c.router.log.Error("request failed", "path", c.route.path, "error", err)
		c.writeAPIError(&apiError{status: http.StatusInternalServerError, text: err.Error()})
	}
}

func (c *call) writeAPIError(e *apiError) {
	if e.status == http.StatusServiceUnavailable {
		c.w.Header().Set("Retry-After", "1")
	}
	b := append(c.out[:0], `{"error":`...)
	b = wire.AppendString(b, e.text)
	if c.req != nil && c.req.Dialect.Mooncake() {
		b = append(b, `,"reason":`...)
		b = wire.AppendString(b, e.text)
		if e.field != "" {
			b = append(b, `,"field":`...)
			b = wire.AppendString(b, e.field)
		}
	}
	c.out = append(b, '}')
	if c.isMsgpack() {
		c.writeReason(e)
		return
	}
	c.json(e.status, c.out)
}

// writeMsgpackFault responds to a malformed msgpack body. Like Mooncake's conductor, it uses plain text for
// /register and /unregister, and otherwise a map with reason, field and index.
func (c *call) writeMsgpackFault(err error, body *wire.Error) {
	if c.route.path == "/register" || c.route.path == "/unregister" {
		c.text(http.StatusBadRequest, "bad msgpack body: "+err.Error())
		return
	}
	e := &apiError{status: http.StatusBadRequest, text: err.Error()}
	if f, ok := errors.AsType[*query.FieldError](err); ok {
		e.field = f.Field
	}
	if m, ok := errors.AsType[*query.MissingError](err); ok {
		e.field = m.Field
		e.reason = "missing"
	}
	if body != nil {
		e.index = body.Index + 1
		e.reason = "invalid_msgpack"
		if body.Range {
			e.reason = "out_of_range"
		} else if body.Shape {
			e.reason = "invalid_type"
		}
	}
	c.writeReason(e)
}
