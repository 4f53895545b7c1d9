package pool

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"net/http"
	"strconv"
	"strings"
	"time"
)

const (
	// stateTimeout bounds the requests for a State.
	stateTimeout = 5 * time.Second
	// The master builds its whole list before the first byte. firstByteTimeout bounds that, stallTimeout each later piece, and
	// listTimeout the whole.
	firstByteTimeout = 2 * time.Minute
	stallTimeout     = 30 * time.Second
	listTimeout      = 30 * time.Minute
	// pieceBytes bounds one piece of the list, and one line.
	pieceBytes = 256 << 10
	// maxStateBytes bounds the other responses.
	maxStateBytes = 1 << 20
)

// NewTransport returns the transport to masters. It uses no proxy, so it reaches only the registered address.
func NewTransport() http.RoundTripper {
	return &http.Transport{
		DialContext:            (&net.Dialer{Timeout: stateTimeout}).DialContext,
		TLSHandshakeTimeout:    stateTimeout,
		IdleConnTimeout:        stallTimeout,
		MaxResponseHeaderBytes: 64 << 10,
		DisableCompression:     true,
	}
}

// Master is the HTTP API of a Mooncake master. It follows no redirect, and its errors quote no response.
type Master struct {
	URL       string
	Transport http.RoundTripper
}

// State is what shows losses that the master's events do not.
type State struct {
	Published uint64 // batches, including those that it dropped
	Evicted   uint64 // objects. Release 0.3.14 publishes no event for them.
	// Segments has the memory that clients have given. The objects in a segment vanish with it, without events.
	Segments map[string]bool
}

// LostSegment reports whether a segment of an earlier state is gone.
func (s State) LostSegment(earlier State) bool {
	for name := range earlier.Segments {
		if !s.Segments[name] {
			return true
		}
	}
	return false
}

func (m Master) get(ctx context.Context, path string) (io.ReadCloser, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, strings.TrimRight(m.URL, "/")+path, nil)
	if err != nil {
		return nil, err
	}
	resp, err := m.Transport.RoundTrip(req)
	if err != nil {
		return nil, describe(ctx, path, err)
	}
	if resp.StatusCode != http.StatusOK {
		_ = resp.Body.Close()
		return nil, fmt.Errorf("GET %s: status %d", path, resp.StatusCode)
	}
	return resp.Body, nil
}

// describe omits the text of errors that may quote what another kind of server has sent.
func describe(ctx context.Context, path string, err error) error {
	if op, ok := errors.AsType[*net.OpError](err); ok {
		err = op
	} else {
		err = errors.New("the response is incomplete or not HTTP")
	}
	if ctx.Err() != nil {
		err = errors.New("timeout")
	}
	return fmt.Errorf("GET %s: %w", path, err)
}

func (m Master) getAll(ctx context.Context, path string) ([]byte, error) {
	body, err := m.get(ctx, path)
	if err != nil {
		return nil, err
	}
	defer body.Close()
	text, err := io.ReadAll(io.LimitReader(body, maxStateBytes+1))
	if err != nil {
		return nil, describe(ctx, path, err)
	}
	if len(text) > maxStateBytes {
		return nil, fmt.Errorf("GET %s: more than %d bytes", path, maxStateBytes)
	}
	return text, nil
}

// State returns the master's state. It fails for any other kind of server.
func (m Master) State(ctx context.Context) (State, error) {
	ctx, cancel := context.WithTimeout(ctx, stateTimeout)
	defer cancel()
	text, err := m.getAll(ctx, "/kv_events/status")
	if err != nil {
		return State{}, err
	}
	var status struct {
		Enabled   bool   `json:"enabled"`
		Published uint64 `json:"published_batches"`
		Dropped   uint64 `json:"dropped_events"`
	}
	if json.Unmarshal(text, &status) != nil || !status.Enabled {
		return State{}, errors.New("GET /kv_events/status: this is no Mooncake master with --enable_kv_events")
	}
	if text, err = m.getAll(ctx, "/get_all_segments"); err != nil {
		return State{}, err
	}
	s := State{Published: status.Published + status.Dropped, Segments: map[string]bool{}}
	for name := range strings.FieldsSeq(string(text)) {
		s.Segments[name] = true
	}
	if text, err = m.getAll(ctx, "/metrics"); err == nil { // otherwise only the routine refresh finds evictions
		s.Evicted = counter(string(text), "master_evicted_key_count")
	}
	return s, nil
}

// counter returns the value of a metric without labels, or 0.
func counter(metrics, name string) uint64 {
	for line := range strings.Lines(metrics) {
		if text, ok := strings.CutPrefix(line, name+" "); ok {
			if value, err := strconv.ParseFloat(strings.TrimSpace(text), 64); err == nil && value > 0 && value < math.MaxInt64 {
				return uint64(value)
			}
		}
	}
	return 0
}

// List passes the master's keys to apply, in pieces of whole lines. A piece is valid until apply returns.
func (m Master) List(ctx context.Context, apply func(lines []byte)) error {
	const path = "/get_all_keys"
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	stalled := time.AfterFunc(firstByteTimeout, cancel)
	defer stalled.Stop()
	body, err := m.get(ctx, path)
	if err != nil {
		return err
	}
	defer body.Close()
	buffer := make([]byte, pieceBytes)
	for filled := 0; ctx.Err() == nil; {
		stalled.Reset(stallTimeout)
		n, err := body.Read(buffer[filled:])
		stalled.Stop()
		filled += n
		if err != nil && err != io.EOF {
			return describe(ctx, path, err)
		}
		if err == nil && filled < len(buffer) {
			continue
		}
		whole := bytes.LastIndexByte(buffer[:filled], '\n') + 1
		if whole < filled && (whole == 0 || err != nil) {
			return fmt.Errorf("GET %s: a line has no end", path)
		}
		apply(buffer[:whole])
		if err != nil {
			return nil
		}
		filled = copy(buffer, buffer[whole:filled])
	}
	return describe(ctx, path, ctx.Err())
}
