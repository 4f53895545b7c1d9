package server

import (
	"bytes"
	"encoding/json"
	"fmt"
	"strconv"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/server/internal/query"
)

// respond sends a value of package api as JSON.
func (c *call) respond(status int, v any) error { return c.respondAs("application/json", status, v) }

func (c *call) respondAs(contentType string, status int, v any) error {
	body, err := appendJSON(c.out[:0], v)
	if err != nil {
		return err
	}
	c.out = body
	c.send(status, contentType, body)
	return nil
}

func appendJSON(dst []byte, v any) ([]byte, error) {
	buf := bytes.NewBuffer(dst)
	enc := json.NewEncoder(buf)
	enc.SetEscapeHTML(false)
	if err := enc.Encode(v); err != nil {
		return nil, fmt.Errorf("encode response: %w", err)
	}
	return bytes.TrimSuffix(buf.Bytes(), []byte("\n")), nil
}

// listOrEmpty and countsOrEmpty keep nil from being encoded as null.
func listOrEmpty[T any](list []T) []T {
	if list == nil {
		return []T{}
	}
	return list
}

func countsOrEmpty(counts map[string]uint64) map[string]uint64 {
	if counts == nil {
		return map[string]uint64{}
	}
	return counts
}

// ifKnown maps the negative value that stands for "unknown" to an omitted field.
func ifKnown(n int64) *uint64 {
	if n < 0 {
		return nil
	}
	return new(uint64(n))
}

// fourDigits rounds to four significant digits.
func fourDigits(v float64) float64 {
	rounded, _ := strconv.ParseFloat(strconv.FormatFloat(v, 'g', 4, 64), 64)
	return rounded
}

func blocksByTier(held [indexer.NumTiers]uint64) api.Blocks {
	out := make(api.Blocks, len(held))
	for tier, n := range held {
		out[query.TierNames[tier]] = n
	}
	return out
}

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
