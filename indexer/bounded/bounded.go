// Package bounded reads input up to a size limit. Unlike io.LimitReader, it fails beyond the limit, so that a
// parser never takes a part for the whole. Its Queue bounds the output that waits for a log.
package bounded

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
)

// ErrTooLarge is wrapped when the input is longer than its limit.
var ErrTooLarge = errors.New("exceeds the size limit")

// NewReader returns a reader that fails with ErrTooLarge if r has more than limit bytes.
func NewReader(r io.Reader, limit int64) io.Reader {
	return reader{http.MaxBytesReader(nil, io.NopCloser(r), limit)}
}

// ReadAll is io.ReadAll of NewReader.
func ReadAll(r io.Reader, limit int64) ([]byte, error) { return io.ReadAll(NewReader(r, limit)) }

type reader struct{ io.Reader }

func (r reader) Read(p []byte) (int, error) {
	n, err := r.Reader.Read(p)
	if tooLarge, ok := errors.AsType[*http.MaxBytesError](err); ok {
		err = fmt.Errorf("%w of %g MiB", ErrTooLarge, float64(tooLarge.Limit)/(1<<20))
	}
	return n, err
}

// ReadFile reads a file, or standard input for "-", without reading past the limit.
func ReadFile(path string, limitMiB int64) ([]byte, error) {
	f := os.Stdin
	if path != "-" {
		var err error
		if f, err = os.Open(path); err != nil {
			return nil, err
		}
		defer f.Close()
	}
	raw, err := ReadAll(f, limitMiB<<20)
	if errors.Is(err, ErrTooLarge) {
		return nil, fmt.Errorf("%q %w; check that it is the right file", f.Name(), err)
	}
	return raw, err
}
