package request

import (
	"fmt"
	"math"

	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/router/internal/wire"
)

// MaxMultimodal bounds the items of one query.
const MaxMultimodal = 4096

// readMultimodal reads [{"identifier": …, "offset": …, "length": …}, …].
func readMultimodal(v wire.Value) (spans []blockhash.Span, err error) {
	end := 0
	err = v.Array(func() error {
		if len(spans) == MaxMultimodal {
			return &ShapeError{fmt.Sprintf("more than %d items: query a shorter prefix", MaxMultimodal)}
		}
		span, err := readSpan(v)
		if err == nil && span.Offset < end {
			err = &ShapeError{fmt.Sprintf("offset %d is before the end of the previous item (%d): list items in prompt order, without overlap", span.Offset, end)}
		}
		if err != nil {
			return &FieldError{fmt.Sprintf("item %d", len(spans)), err}
		}
		spans = append(spans, span)
		end = span.Offset + span.Length
		return nil
	})
	return spans, err
}

func readSpan(v wire.Value) (blockhash.Span, error) {
	var identifier string
	var offset, length uint64
	hasOffset := false
	err := v.Object(func(key []byte) (err error) {
		name := string(key)
		switch name {
		case "identifier":
			identifier, err = v.String()
		case "offset":
			offset, err = v.Uint(math.MaxInt32)
			hasOffset = true
		case "length":
			length, err = v.Uint(math.MaxInt32)
		default:
			return v.Skip()
		}
		if err != nil {
			return &FieldError{name, err}
		}
		return nil
	})
	complete := identifier != "" && hasOffset && length > 0
	if err == nil && !complete {
		err = &ShapeError{"expected a non-empty `identifier`, an `offset` and a `length` above 0"}
	}
	return blockhash.Span{Offset: int(offset), Length: int(length), Hash: blockhash.ItemHash([]byte(identifier))}, err
}
