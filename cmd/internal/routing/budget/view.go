package budget

import (
	"bytes"
	"context"
	"errors"
	"io"
	"mime"
	"mime/multipart"
	"strings"

	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/zlib"
	"github.com/klauspost/compress/zstd"
	"github.com/tidwall/gjson"

	"github.com/kvcluster/kvcluster/cmd/internal/routing/apierror"
	"github.com/kvcluster/kvcluster/cmd/internal/routing/jsonscan"
	"github.com/kvcluster/kvcluster/router/quota"
)

const (
	// maxZstdWindow is the limit that RFC 9659 sets for HTTP.
	maxZstdWindow = 8 << 20
	// decoderBytes covers a decoder's tables and block buffers.
	decoderBytes = 512 << 10
	maxFormParts = 256
	maxModelName = 1 << 10
)

// View returns the JSON that stands for a request in routing, or nil if that is its own body.
// The engine always receives the original. A request without data stands for urlModel.
func View(ctx context.Context, memory *Memory, data []byte, contentType, encoding, urlModel string) (*Body, *apierror.Error) {
	switch encoding := strings.ToLower(encoding); {
	case len(data) == 0:
		return modelView(ctx, memory, urlModel)
	case encoding != "" && encoding != "identity":
		return decodedView(ctx, memory, encoding, data)
	case strings.HasPrefix(strings.ToLower(contentType), "multipart/"):
		return modelView(ctx, memory, modelInForm(contentType, data))
	}
	return nil, nil
}

// modelView returns a request that names only a model, or nil without a name.
func modelView(ctx context.Context, memory *Memory, name string) (*Body, *apierror.Error) {
	if name == "" {
		return nil, nil
	}
	text := append(gjson.AppendJSONString([]byte(`{"model":`), name), '}')
	view := memory.newBody(len(text))
	if refusal := view.Append(ctx, text); refusal != nil {
		view.Release()
		return nil, refusal
	}
	return view, nil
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

// decodedView returns as much of data as can be decoded; the engine rejects an encoding that is
// unknown or corrupt. If the content finds no memory, the view names only its model: waiting for
// memory while holding the original could deadlock.
func decodedView(ctx context.Context, memory *Memory, encoding string, data []byte) (*Body, *apierror.Error) {
	workspace := memory.quota.NewGrant(nil, nil)
	defer workspace.Release()
	// Large bodies cannot fill the last quarter of the budget.
	need := quota.Need{Bytes: int64(decoderBytes + zstdWindow(data)), Limit: int64(memory.limit)}
	if workspace.Grow(ctx, need, bodyWait) != nil {
		return nil, apierror.UnlessCanceled(ctx, ErrOverloaded)
	}
	decoder, err := newDecoder(encoding, data)
	if err != nil {
		return nil, nil
	}
	defer decoder.Close()
	var model modelFinder
	view := memory.newBody(0)
	fits := true
	chunk := make([]byte, 32<<10)
	for size, n := 0, 0; err == nil; size += n {
		n, err = decoder.Read(chunk)
		if size+n > MaxBody {
			view.Release()
			return nil, errBodyTooLarge
		}
		model.scanner.Write(chunk[:n], modelPath, &model)
		if fits && view.TryAppend(chunk[:n]) != nil {
			fits = false
			view.Release()
		}
	}
	if fits {
		view.Complete()
		return view, nil
	}
	workspace.Release()
	return modelView(ctx, memory, model.name)
}

var modelPath = jsonscan.NewPaths(map[string]int{"model": 1})

// modelFinder is a jsonscan.Visitor that keeps a request's model.
type modelFinder struct {
	scanner jsonscan.Scanner
	name    string
}

func (m *modelFinder) Value(_ int, _ jsonscan.Kind, text []byte) {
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
