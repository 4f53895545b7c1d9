package routing

import (
	"bytes"
	"context"
	"errors"
	"io"
	"mime"
	"mime/multipart"
	"net/url"
	"strings"

	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/zlib"
	"github.com/klauspost/compress/zstd"
)

const (
	// maxZstdWindow is the limit that RFC 9659 sets for HTTP.
	maxZstdWindow = 8 << 20
	// decoderBytes covers a decoder's tables and block buffers.
	decoderBytes = 512 << 10
	maxFormParts = 256
	maxModelName = 1 << 10
)

// view returns the JSON that stands for a request in routing, or nil if that is its own body.
// The engine always receives the original.
func (c *Call) view(ctx context.Context, data []byte) (*Body, *Error) {
	view, _ := c.front.core.NewBody(ctx, -1) // only a declared length is refused
	var refusal *Error
	switch encoding := strings.ToLower(c.encoding); {
	case len(data) == 0:
		refusal = view.setModel(ctx, c.modelInURL())
	case encoding != "" && encoding != "identity":
		refusal = view.decompress(ctx, encoding, data)
	case strings.HasPrefix(strings.ToLower(c.contentType), "multipart/"):
		refusal = view.setModel(ctx, modelInForm(c.contentType, data))
	default:
		return nil, nil
	}
	if refusal != nil {
		view.Release()
		return nil, refusal
	}
	return view, nil
}

func (b *Body) setModel(ctx context.Context, name string) *Error {
	if name == "" {
		return nil
	}
	return b.Append(ctx, []byte(`{"model":`+quote(name)+`}`))
}

func (c *Call) modelInURL() string {
	if name, ok := strings.CutPrefix(c.route, ModelsPath+"/"); ok {
		return name
	}
	query, _ := url.ParseQuery(c.query) // the engine judges the query
	return query.Get("model")
}

func modelInForm(contentType string, data []byte) string {
	_, params, _ := mime.ParseMediaType(contentType) // without a boundary there are no parts
	form := multipart.NewReader(bytes.NewReader(data), params["boundary"])
	for range maxFormParts {
		part, err := form.NextRawPart()
		if err != nil {
			break
		}
		if part.FormName() == "model" {
			name, _ := io.ReadAll(io.LimitReader(part, maxModelName))
			return string(name)
		}
	}
	return ""
}

// decompress appends as much of data as can be decoded. The engine judges an encoding that is
// unknown or corrupt.
func (b *Body) decompress(ctx context.Context, encoding string, data []byte) *Error {
	if !b.Charge(decoderBytes + zstdWindow(data)) {
		return ErrOverloaded
	}
	defer b.discharge()
	decoder, err := newDecoder(encoding, data)
	if err != nil {
		return nil
	}
	defer decoder.Close()
	chunk := make([]byte, 32<<10)
	for err == nil {
		var n int
		n, err = decoder.Read(chunk)
		if refusal := b.Append(ctx, chunk[:n]); refusal != nil {
			return refusal
		}
	}
	return nil
}

// zstdWindow returns the history that the first frame of data needs, or 0 for other formats.
func zstdWindow(data []byte) int {
	var h zstd.Header
	if h.Decode(data) != nil {
		return 0
	}
	if h.SingleSegment {
		h.WindowSize = h.FrameContentSize
	}
	return int(min(max(h.WindowSize, zstd.MinWindowSize), maxZstdWindow))
}

func newDecoder(encoding string, data []byte) (io.ReadCloser, error) {
	source := bytes.NewReader(data)
	switch encoding {
	case "gzip", "x-gzip":
		return gzip.NewReader(source)
	case "deflate":
		return zlib.NewReader(source)
	case "zstd":
		decoder, err := zstd.NewReader(source, zstd.WithDecoderConcurrency(1), zstd.WithDecoderLowmem(true), zstd.WithDecoderMaxWindow(uint64(zstdWindow(data))))
		if err != nil {
			return nil, err
		}
		return decoder.IOReadCloser(), nil
	}
	return nil, errors.ErrUnsupported
}
