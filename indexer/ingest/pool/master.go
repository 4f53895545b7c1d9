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

	"github.com/kvcluster/kvcluster/indexer/bounded"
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
	// maxStateBytes bounds the other responses. A segment takes about 400 bytes.
	maxStateBytes = 16 << 20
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

// Master is a client for the HTTP API and the RPC port of a Mooncake master. A registration may name any server, so the
// client follows no redirect, and its errors never quote a response.
type Master struct {
	URL       string
	Transport http.RoundTripper
	Dial      Dialer // reaches the RPC port of the URL's host; nil = it is not tried
}

// State has the master's counters and clients. Objects can leave the pool without an event, and comparing two states
// shows when that may have happened.
type State struct {
	Published uint64 // batches of events, including those that the master has dropped
	Evicted   uint64 // objects, plus the bytes that tenants' quotas have evicted. Release 0.3.14 publishes no event for either.
	// Segments has the IDs of the memory that clients have given. The objects in a segment vanish with it, without events.
	// A restarted client can reuse its segment's name, but not the ID.
	Segments map[string]bool
	// Suspicions counts the clients that have fallen silent, and those that have recovered. The master hides a silent
	// client's objects, long before it removes the segment.
	Suspicions uint64
	// Silent counts the clients that are silent now. No engine can load their objects, or store them again.
	Silent  uint64
	Clients uint64
	// Tenants has the bytes of each tenant's objects. It is empty unless the master keeps tenants apart.
	Tenants map[string]uint64
}

// onlyWarmup reports whether a tenant with that many bytes has no block, but at most the warm-up object that each
// client of SGLang writes. The keys and values of even one token take more.
func (s State) onlyWarmup(bytes uint64) bool {
	return bytes%warmupBytes == 0 && bytes/warmupBytes <= s.Clients
}

// ClientsChanged reports whether a client has taken objects away or brought them back since an earlier state.
func (s State) ClientsChanged(earlier State) bool {
	for id := range earlier.Segments {
		if !s.Segments[id] {
			return true
		}
	}
	return s.Suspicions != earlier.Suspicions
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

// describe returns the error to report for a failed request. It keeps only network errors, because the text of others
// may quote what an unrelated server has sent.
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
	text, err := bounded.ReadAll(body, maxStateBytes)
	if errors.Is(err, bounded.ErrTooLarge) {
		return nil, fmt.Errorf("GET %s: the response %w", path, err)
	}
	if err != nil {
		return nil, describe(ctx, path, err)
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
	s := State{Published: status.Published + status.Dropped}
	if s.Segments, err = m.segments(ctx); err != nil {
		return State{}, err
	}
	if text, err = m.getAll(ctx, "/metrics"); err != nil {
		return State{}, err
	}
	s.readMetrics(string(text))
	return s, nil
}

// segments returns the IDs of the memory segments that the pool's clients provide.
func (m Master) segments(ctx context.Context) (map[string]bool, error) {
	const path = "/get_segments_detail"
	text, err := m.getAll(ctx, path)
	if err != nil {
		return nil, err
	}
	var detail struct {
		Segments []struct {
			ID string `json:"segment_id"`
		} `json:"segments"`
	}
	if json.Unmarshal(text, &detail) != nil {
		return nil, fmt.Errorf("GET %s: this is no list of segments", path)
	}
	ids := map[string]bool{}
	for _, segment := range detail.Segments {
		ids[segment.ID] = true
	}
	return ids, nil
}

// readMetrics fills in the fields that the master reports only on its Prometheus page.
func (s *State) readMetrics(metrics string) {
	s.Tenants = map[string]uint64{}
	for line := range strings.Lines(metrics) {
		end := max(0, strings.LastIndexByte(line, ' ')) // a label may have spaces
		series := line[:end]
		value, err := strconv.ParseFloat(strings.TrimSpace(line[end:]), 64)
		if err != nil || !(value >= 0 && value < math.MaxInt64) {
			continue
		}
		label, ofTenant := strings.CutPrefix(series, "mooncake_tenant_quota_charged_bytes{tenant_id=")
		switch {
		case series == "master_evicted_key_count", strings.HasPrefix(series, "mooncake_tenant_evict_bytes_total{"):
			s.Evicted += uint64(value)
		case series == "master_client_liveness_suspected_transitions_total", series == "master_client_liveness_recoveries_total":
			s.Suspicions += uint64(value)
		case series == "master_client_liveness_suspected_clients":
			s.Silent = uint64(value)
		case series == "master_active_clients":
			s.Clients = uint64(value)
		case ofTenant:
			if tenant, err := strconv.Unquote(strings.TrimSuffix(label, "}")); err == nil {
				s.Tenants[tenant] = uint64(value)
			}
		}
	}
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
