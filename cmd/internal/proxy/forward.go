package proxy

import (
	"bytes"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptrace"
	"net/http/httputil"
	"net/url"
	"strconv"
	"sync/atomic"
)

// rankHeader selects the data-parallel rank in vLLM and SGLang.
const rankHeader = "X-Data-Parallel-Rank"

// deliver forwards the request. It tries another engine only if no connection was made,
// because an engine that received the request may already be generating.
func (p *Proxy) deliver(w http.ResponseWriter, r *http.Request, req request, targets []*target) {
	tried := map[*engine]bool{}
	for {
		t, release := p.book(&req, preferred(targets, tried))
		connected, err := p.forward(w, r, &req, t, release)
		if err == nil || r.Context().Err() != nil {
			return
		}
		tried[t.engine] = true
		t.engine.fail()
		p.warn("engine failed", "worker", t.worker, "connected", connected, "error", err)
		switch {
		case connected:
			writeError(w, http.StatusBadGateway, "engine_failed", "worker %q failed before responding and may have received the request; it was not retried", t.worker)
			return
		case len(tried) == maxAttempts || len(preferred(targets, tried)) == 0:
			writeError(w, http.StatusServiceUnavailable, "engines_unreachable", "cannot connect to any of %d engines tried; check the workers' serving URLs", len(tried))
			return
		}
		p.metrics.retries.Inc()
	}
}

// forward makes one attempt. If it returns an error, it has sent no response.
func (p *Proxy) forward(w http.ResponseWriter, r *http.Request, req *request, t *target, release func()) (connected bool, failure error) {
	predicted, _ := req.cached(t)
	status, usage := "error", &usageScanner{}
	defer func() { // ReverseProxy panics to abort a broken stream
		if status == "error" && r.Context().Err() != nil {
			status = "canceled"
		}
		p.metrics.finished(t.worker, status, req.tokens, predicted, usage)
		release()
	}()
	var hasConn atomic.Bool
	trace := &httptrace.ClientTrace{
		GetConn: func(string) { hasConn.Store(false) },
		GotConn: func(httptrace.GotConnInfo) { hasConn.Store(true) },
	}
	(&httputil.ReverseProxy{
		Transport: p.transport,
		ErrorLog:  slog.NewLogLogger(p.log.Handler(), slog.LevelDebug),
		Rewrite:   func(pr *httputil.ProxyRequest) { rewrite(pr, req.body, t) },
		ModifyResponse: func(res *http.Response) error {
			status = strconv.Itoa(res.StatusCode)
			if res.StatusCode == http.StatusServiceUnavailable {
				t.engine.fail()
			}
			res.Header.Set("X-Kvcluster-Worker", url.PathEscape(t.worker))
			res.Header.Set("X-Kvcluster-Rank", t.rankKey)
			res.Header.Set("X-Kvcluster-Predicted-Tokens", strconv.Itoa(predicted))
			res.Header.Set("X-Kvcluster-Basis", req.basis)
			usage.ReadCloser, res.Body = res.Body, usage
			return nil
		},
		ErrorHandler: func(_ http.ResponseWriter, _ *http.Request, err error) { failure = err },
	}).ServeHTTP(w, r.WithContext(httptrace.WithClientTrace(r.Context(), trace)))
	return hasConn.Load(), failure
}

func rewrite(pr *httputil.ProxyRequest, body []byte, t *target) {
	pr.SetURL(t.engine.url)
	pr.Out.Header["X-Forwarded-For"] = pr.In.Header["X-Forwarded-For"]
	pr.SetXForwarded()
	out := pr.Out
	// The usage scanner needs an uncompressed response.
	for _, name := range []string{rankHeader, "Accept-Encoding", "Expect", "Connection", "Upgrade"} {
		out.Header.Del(name)
	}
	if t.rankHeader != "" {
		out.Header.Set(rankHeader, t.rankHeader)
	}
	out.Body, out.ContentLength, out.TransferEncoding = io.NopCloser(bytes.NewReader(body)), int64(len(body)), nil
	// GetBody lets net/http replace a dead idle connection to which it wrote nothing. With an
	// idempotency key, net/http would also resend a request that it has written.
	if out.Header["Idempotency-Key"] == nil && out.Header["X-Idempotency-Key"] == nil {
		out.GetBody = func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(body)), nil }
	}
}
