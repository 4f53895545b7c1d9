// Package request parses and validates the bodies of the HTTP API, in all dialects. It is the first stage of a query.
//
// Parse reads the fields that a route's Body accepts into a Request, and Resolve determines the dialect. Each route then
// has one method, such as TokenQuery or Registration, that validates the fields and returns what they ask for.
package request

import (
	"bytes"
	"fmt"
	"net/url"

	"github.com/kvcluster/kvcluster/router/internal/wire"
)

// Parse reads a JSON body into an empty request, or a msgpack body if q.Msgpack is set.
func (q *Request) Parse(b Body, raw []byte) error { return b.parse(q.value(raw), q) }

// ParsePacked reads an api.PackedQuery into an empty request. If that sets q.InBody, q refers to raw.
func (q *Request) ParsePacked(b Body, raw []byte) error { return b.parsePacked(raw, q) }

func (q *Request) value(raw []byte) wire.Value {
	if q.Msgpack {
		return wire.NewMsgpack(raw)
	}
	return wire.NewJSON(bytes.TrimPrefix(raw, []byte("\ufeff"))) // curl sends a file's byte-order mark
}

// ParseParams reads URL parameters into an empty request. Arrays are comma-separated numbers.
func (q *Request) ParseParams(b Body, params url.Values) error {
	for name, values := range params {
		f, known := fieldByName[name]
		if !known || !b.accept.has(f) || len(values) == 0 {
			continue
		}
		v := wire.NewJSON(paramAsJSON(f, values[0]))
		err := q.read(f, v)
		if err == nil {
			err = v.End()
		}
		if err != nil {
			return invalid(name, "query parameter %s: %v", name, err)
		}
		q.present |= fieldsOf(f)
	}
	return nil
}

func paramAsJSON(f field, value string) []byte {
	switch f {
	case fTokens, fBlockHashes, fSeqHashes, fBlockHash:
		return []byte("[" + value + "]")
	case fRank:
		return []byte(value)
	}
	return wire.AppendString(nil, value)
}

// maxIgnoredFields bounds the field names in one warning.
const maxIgnoredFields = 8

// IgnoredFields returns the quoted names of the first fields that b does not accept. Parse must have accepted raw.
func (q *Request) IgnoredFields(b Body, raw []byte) (names []string) {
	v := q.value(raw)
	_ = v.Object(func(key []byte) error {
		if f, known := fieldByName[string(key)]; (!known || !b.accept.has(f)) && len(names) < maxIgnoredFields {
			names = append(names, fmt.Sprintf("%+.64q", key))
		}
		return v.Skip()
	})
	return names
}
