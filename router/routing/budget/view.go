package budget

import (
	"bytes"
	"context"
	"errors"
	"io"
	"mime"
	"mime/multipart"
	"net/http"

	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/zlib"
	"github.com/klauspost/compress/zstd"
	"github.com/tidwall/gjson"

	"github.com/kvcluster/kvcluster/router/quota"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/scan"
)

const (
	// maxZstdWindow is the limit that RFC 9659 sets for HTTP.
	maxZstdWindow = 8 << 20
	// decoderBytes covers a decoder's tables and block buffers.
	decoderBytes = 512 << 10
	maxFormParts = 256
	maxModelName = 1 << 10
)

// ModelView returns a small JSON body that names only a model, or nil for an empty name. Routing reads this view
// in place of a request whose own body it cannot parse, such as a form.
func (m *Memory) ModelView(ctx context.Context, name string) (*Body, *request.Error) {
	if name == "" {
		return nil, nil
	}
	text := append(gjson.AppendJSONString([]byte(`{"model":`), name), '}')
	view := m.newBody(len(text))
	if refusal := view.Append(ctx, text); refusal != nil {
		view.Release()
		return nil, refusal
	}
	return view, nil
}

// ModelInForm returns the model that a multipart body names, or "".
func ModelInForm(contentType string, data []byte) string {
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

// Decode decompresses data into a new body, and also writes all of the content to observer.
//
// If there is no memory for the content, whole is false, and the view names at most the request's model. Decode
// does not wait for that memory, because waiting while the compressed body is held could deadlock.
func (m *Memory) Decode(ctx context.Context, encoding string, data []byte, observer io.Writer) (view *Body, whole bool, refusal *request.Error) {
	workspace := m.quota.NewGrant(nil, nil)
	defer workspace.Release()
	// The decoder may use the last quarter of the budget, which large bodies cannot fill.
	need := quota.Need{Bytes: int64(decoderBytes + zstdWindow(data)), Limit: int64(m.limit)}
	if workspace.Grow(ctx, need, bodyWait) != nil {
		return nil, false, request.UnlessCanceled(ctx, ErrOverloaded)
	}
	decoder, err := newDecoder(encoding, data)
	if err != nil {
		return nil, false, undecodable(encoding, err)
	}
	defer decoder.Close()
	content := io.TeeReader(decoder, observer)
	var model modelFinder
	view = m.newBody(0)
	fits := true
	chunk := make([]byte, 32<<10)
	for size, n := 0, 0; err == nil; size += n {
		n, err = content.Read(chunk)
		if size+n > MaxBody {
			view.Release()
			return nil, false, errBodyTooLarge
		}
		model.scanner.Write(chunk[:n], modelPath, &model)
		if fits && view.TryAppend(chunk[:n]) != nil {
			fits = false
			view.Release()
		}
	}
	switch {
	case !errors.Is(err, io.EOF):
		view.Release()
		return nil, false, undecodable(encoding, err)
	case fits:
		view.Complete()
		return view, true, nil
	}
	workspace.Release()
	view, refusal = m.ModelView(ctx, model.name)
	return view, false, refusal
}

// undecodable refuses a body that the router cannot decode completely. An engine might read fields from it that
// the router has not screened.
func undecodable(encoding string, cause error) *request.Error {
	return request.NewError(http.StatusUnsupportedMediaType, "unreadable_body",
		"cannot decode the request body as %.40q: %v; send it uncompressed, or compress it once with gzip, deflate or zstd with a window of at most %d MiB",
		encoding, cause, maxZstdWindow>>20)
}

var modelPath = scan.NewPaths(map[string]int{"model": 1})

// modelFinder is a scan.Visitor that keeps a request's model.
type modelFinder struct {
	scanner scan.JSON
	name    string
}

func (m *modelFinder) Value(_ int, _ scan.Kind, text []byte) {
	m.name = gjson.Parse(`"` + string(text) + `"`).Str
}

func (*modelFinder) End() {}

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
		decoder, err := zstd.NewReader(source,
			zstd.WithDecoderConcurrency(1),
			zstd.WithDecoderLowmem(true),
			zstd.WithDecoderMaxWindow(uint64(zstdWindow(data))),
		)
		if err != nil {
			return nil, err
		}
		return decoder.IOReadCloser(), nil
	}
	return nil, errors.ErrUnsupported
}
