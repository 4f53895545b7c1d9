package server

import (
	"bytes"
	"fmt"

	"github.com/vmihailenco/msgpack/v5"
)

// isMsgpack reports whether the request has a msgpack body.
func (c *call) isMsgpack() bool { return c.req != nil && c.req.Msgpack }

// msgpack responds with a msgpack body whose keys are sorted.
func (c *call) msgpack(status int, v any) error {
	var buf bytes.Buffer
	enc := msgpack.NewEncoder(&buf)
	enc.SetSortMapKeys(true)
	enc.UseCompactInts(true)
	if err := enc.Encode(v); err != nil {
		return fmt.Errorf("encode answer: %w", err)
	}
	c.send(status, "application/msgpack", buf.Bytes())
	return nil
}

// writeReason responds to a msgpack client with an error.
func (c *call) writeReason(e *apiError) {
	m := map[string]any{"error": e.text, "reason": e.reasonCode()}
	if e.field != "" {
		m["field"] = e.field
	}
	if e.index > 0 {
		m["index"] = e.index - 1
	}
	if err := c.msgpack(e.status, m); err != nil {
		c.text(e.status, e.text)
	}
}
