package overflow

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/kvcluster/kvcluster/cmd/internal/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/transport"
)

const (
	longClients, longTokens = 64, 1_000_000
	smallTokens             = 8192 // enough to need admission
	minSmallPercent         = 99
)

// call is an HTTP request that clients repeat.
type call struct {
	name, method, path, contentType string
	body                            []byte
}

// queryCalls returns a query in each format, JSON first.
func (t *trial) queryCalls(length int) ([]call, error) {
	var tokens []uint32
	for held := t.fleet.Newest(0).Tokens; len(tokens) < length; {
		tokens = append(tokens, held[:min(len(held), length-len(tokens))]...)
	}
	head := `{"model_name":"` + pacedfleet.Model + `"}`
	packed := append(binary.LittleEndian.AppendUint32(nil, uint32(len(head))), head...)
	packed, packedErr := binary.Append(packed, binary.LittleEndian, tokens)
	text, textErr := json.Marshal(map[string]any{"model_name": pacedfleet.Model, "token_ids": tokens})
	mooncake, mooncakeErr := msgpack.Marshal(map[string]any{"model": pacedfleet.Model, "block_size": t.PageSize, "token_ids": tokens})
	const maxJSONHashes = 350_000 // within the limit of a body
	hashes := t.fleet.Hashes(tokens[:min(length, maxJSONHashes*t.PageSize)])
	byHash, hashErr := json.Marshal(map[string]any{"model_name": pacedfleet.Model, "block_hashes": hashes})
	return []call{
		{"json", http.MethodPost, "/query", "application/json", text},
		{"msgpack", http.MethodPost, "/query", "application/msgpack", mooncake},
		{"packed", http.MethodPost, "/query", api.PackedQuery, packed},
		{"hashes", http.MethodPost, "/query_by_hash", "application/json", byHash},
	}, errors.Join(packedErr, textErr, mooncakeErr, hashErr)
}

// outcomes counts responses. A refusal is a 503 with Retry-After.
type outcomes struct{ served, refused, failed atomic.Int64 }

// repeat sends a call until ctx ends. It does not honor Retry-After.
func (o *outcomes) repeat(ctx context.Context, url string, c call, pause time.Duration) {
	client := &http.Client{Transport: &http.Transport{}}
	defer client.CloseIdleConnections()
	for transport.Sleep(ctx, pause) == nil {
		res, err := c.send(ctx, client, url)
		switch {
		case err != nil && ctx.Err() != nil:
		case err == nil && res.StatusCode == http.StatusOK:
			o.served.Add(1)
		case err == nil && res.StatusCode == http.StatusServiceUnavailable && res.Header.Get("Retry-After") != "":
			o.refused.Add(1)
		default:
			o.failed.Add(1)
		}
	}
}

// send returns the response without its body.
func (c call) send(ctx context.Context, client *http.Client, url string) (*http.Response, error) {
	req, err := http.NewRequestWithContext(ctx, c.method, url+c.path, bytes.NewReader(c.body))
	if err != nil {
		return nil, err
	}
	req.Header.Set("Content-Type", c.contentType)
	res, err := client.Do(req)
	if err != nil {
		return nil, err
	}
	defer res.Body.Close()
	_, _ = io.Copy(io.Discard, res.Body) // a dump outlasts the run
	return res, nil
}

// longQueries loads a share of what fits in one node, and floods the first node with each kind of large request.
func (t *trial) longQueries(nodes int, share float64) error {
	if err := t.measureFit(); err != nil {
		return err
	}
	if err := t.load(nodes, int(share*float64(t.fit.blocks))); err != nil {
		return err
	}
	long, longErr := t.queryCalls(longTokens)
	small, smallErr := t.queryCalls(smallTokens)
	if err := errors.Join(longErr, smallErr); err != nil {
		return err
	}
	n := t.serving()[0]
	before := n.Memory("VmRSS")
	for _, c := range append(long, call{name: "dump", method: http.MethodGet, path: "/dump"}) {
		t.flood(n.URL, c, small[0])
	}
	if err := errors.Join(transport.Sleep(t.ctx, 5*time.Second), t.findExact()); err != nil {
		return err
	}
	t.note("pools", "RSS %.0f MiB before the requests, and %.0f MiB afterwards", before/mib, n.Memory("VmRSS")/mib)
	dropped, err := t.dropped()
	t.find("dropped", dropped == 0, "%.0f blocks", dropped)
	return err
}

func (t *trial) flood(url string, long, small call) {
	const pause = 10 * time.Millisecond
	ctx, cancel := context.WithTimeout(t.ctx, t.Duration/5)
	defer cancel()
	var ofLong, ofSmall outcomes
	var clients sync.WaitGroup
	for range longClients {
		clients.Go(func() { ofLong.repeat(ctx, url, long, pause) })
	}
	ofSmall.repeat(ctx, url, small, pause)
	clients.Wait()
	served := ofSmall.served.Load()
	asked := served + ofSmall.refused.Load() + ofSmall.failed.Load()
	t.find(long.name, ofLong.served.Load() > 0 && ofLong.failed.Load() == 0, "%d served, %d refused, %d failed", ofLong.served.Load(), ofLong.refused.Load(), ofLong.failed.Load())
	t.find("small", served > 0 && 100*served >= minSmallPercent*asked, "%d of %d served meanwhile", served, asked)
}
