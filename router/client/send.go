package client

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"strconv"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
)

// send delivers a call to one node by the cheapest way. With errTruncated, the response has its status and header.
func (c *Client) send(ctx context.Context, at uint32, r *call) (response, error) {
	header := c.headerOf(r)
	if r.query != nil {
		header[api.TimeoutHeader] = []string{strconv.FormatInt(max(1, c.timeLeft(ctx).Milliseconds()), 10)}
	}
	if c.handler != nil {
		return c.serve(ctx, r, header)
	}
	if d := c.pools[at].direct; d != nil && r.contentType == api.PackedQuery {
		began := time.Now()
		res, err := d.send(ctx, c.timeout, r, header)
		if err == errIndirect && mayHaveServed(ctx, res, err) {
			*r.uncounted = true
			header[api.UncountedHeader] = []string{"1"}
		}
		switch {
		case err == nil:
			return res, nil
		case err != errIndirect:
			c.pools[at].failed(ctx)
			return response{}, noServer(c.bases[at], err, c.timeout)
		case c.timeout > 0: // both ways share it
			var cancel func()
			ctx, cancel = context.WithDeadline(ctx, began.Add(c.timeout))
			defer cancel()
		}
	}
	return c.roundTrip(ctx, at, r, header)
}

// timeLeft returns how long an attempt may take. No node queues a query for a minute, so that stands for any time.
func (c *Client) timeLeft(ctx context.Context) time.Duration {
	left := cmp.Or(c.timeout, time.Minute)
	if deadline, ok := ctx.Deadline(); ok {
		left = min(left, time.Until(deadline))
	}
	return left
}

func (c *Client) headerOf(r *call) http.Header {
	h := http.Header{}
	maps.Copy(h, r.header)
	if c.uncounted || r.query != nil && *r.uncounted {
		h[api.UncountedHeader] = []string{"1"}
	}
	if r.query != nil && r.query.SentBefore > 0 {
		h[api.SentBeforeHeader] = []string{strconv.FormatUint(uint64(r.query.SentBefore), 10)}
	}
	if r.query != nil && r.query.LowerBound {
		h[api.LowerBoundHeader] = []string{"1"}
	}
	if r.query != nil && r.query.HeldBefore != nil {
		h[api.HeldBeforeHeader] = []string{r.query.HeldBefore.String()}
	}
	if r.query != nil && r.query.Sketch != "" {
		h[api.SketchHeader] = []string{r.query.Sketch}
	}
	if r.cluster != nil {
		h[api.ClusterHeader] = r.cluster
	}
	if r.body != nil {
		h["Content-Type"] = []string{cmp.Or(r.contentType, "application/json")}
	}
	if r.method == http.MethodGet {
		h["Cache-Control"] = []string{"no-cache"} // a gateway's cache would freeze the workers and members
	}
	if r.accept != "" {
		h["Accept"] = []string{r.accept}
	}
	if c.token != nil {
		if token := c.token(); token != "" {
			h["Authorization"] = []string{"Bearer " + token}
		}
	}
	return h
}

// packedBodies holds buffers for roundTrip, because fresh memory costs a long prompt more than its copy.
var packedBodies = sync.Pool{New: func() any { return new([]byte) }}

func (c *Client) roundTrip(ctx context.Context, at uint32, r *call, header http.Header) (res response, err error) {
	body := r.body
	if len(r.prompt) > 0 {
		buffer := packedBodies.Get().(*[]byte)
		body = append(append((*buffer)[:0], r.body...), r.prompt...)
		defer func() {
			if res.status == http.StatusOK { // the node has read the whole body; otherwise net/http may still be sending it
				*buffer = body
				packedBodies.Put(buffer)
			}
		}()
	}
	req, err := http.NewRequestWithContext(ctx, r.method, c.bases[at]+r.path, bytes.NewReader(body))
	if err != nil {
		return res, err
	}
	req.Header = header
	sender := http.Client{Transport: c.pools[at]}
	if !r.background {
		sender.Timeout = c.timeout
	}
	resp, err := sender.Do(req)
	if err != nil {
		c.pools[at].failed(ctx)
		if r.background {
			return res, fmt.Errorf("%w: %w", ErrNoServer, err)
		}
		return res, noServer(c.bases[at], errors.Unwrap(err), c.timeout)
	}
	defer resp.Body.Close()
	res.status = resp.StatusCode
	res.header = resp.Header
	res.body, err = io.ReadAll(resp.Body)
	if err != nil {
		c.pools[at].failed(ctx)
		err = fmt.Errorf("%w: %w from %s: %w", ErrRefused, errTruncated, req.URL, err)
	}
	return res, err
}

// serve calls Options.Handler.
func (c *Client) serve(ctx context.Context, r *call, header http.Header) (response, error) {
	req, err := http.NewRequestWithContext(ctx, r.method, r.path, io.MultiReader(bytes.NewReader(r.body), bytes.NewReader(r.prompt)))
	if err != nil {
		return response{}, err
	}
	req.Header = header
	req.ContentLength = int64(len(r.body) + len(r.prompt))
	req.Host = "localhost"
	req.RemoteAddr = "local"
	w := recorder{status: http.StatusOK, header: http.Header{}}
	c.handler.ServeHTTP(&w, req)
	return response(w), nil
}

// recorder is a response that a handler writes.
type recorder response

func (w *recorder) Header() http.Header    { return w.header }
func (w *recorder) WriteHeader(status int) { w.status = status }

func (w *recorder) Write(b []byte) (int, error) {
	w.body = append(w.body, b...)
	return len(b), nil
}
