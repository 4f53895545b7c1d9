package proxy

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/proxy/picker"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

const (
	// maxAttempts bounds the engines that one request tries.
	maxAttempts = 3
	// hostCredit and diskCredit discount offloaded tokens, which must be loaded first.
	hostCredit, diskCredit = 0.8, 0.3
)

// The basis of a routing decision, as shown in metrics and X-Kvcluster-Basis.
const (
	basisCache     = "cache"
	basisPartial   = "partial"
	basisStale     = "stale"
	basisIndex     = "index_failed"
	basisTokenizer = "tokenizer_failed"
	basisNoPrompt  = "no_prompt"
)

// request is an inference request with what the index knows about its prompt.
type request struct {
	body   []byte
	tokens int // estimated if the prompt was not tokenized
	scores map[string]api.Score
	basis  string
}

func (p *Proxy) serveInference(w http.ResponseWriter, r *http.Request) {
	body, ok := readBody(w, r)
	if !ok {
		return
	}
	began := time.Now()
	var f fields
	if err := json.Unmarshal(body, &f); err != nil {
		writeError(w, http.StatusBadRequest, "invalid_json", "the request body must be a JSON object: %v", err)
		return
	}
	fleet := p.routable(w)
	if fleet == nil {
		return
	}
	name := f.text("model")
	if name == "" && len(fleet.models) == 1 {
		name = fleet.names()[0]
	}
	m, ok := fleet.resolve(name)
	if !ok {
		writeError(w, http.StatusNotFound, "model_not_found", "no worker serves model %.200q; available models: %.1000s", name, strings.Join(fleet.names(), ", "))
		return
	}
	req := p.score(r, body, f, m)
	if r.Context().Err() != nil {
		return
	}
	p.metrics.decisions.WithLabelValues(req.basis).Inc()
	p.metrics.routing.Observe(time.Since(began).Seconds())
	p.deliver(w, r, req, m.targets)
}

func readBody(w http.ResponseWriter, r *http.Request) ([]byte, bool) {
	flow := http.NewResponseController(w)
	_ = flow.SetReadDeadline(time.Now().Add(bodyTimeout)) // supported by every net/http connection
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxBody))
	if _, tooLarge := errors.AsType[*http.MaxBytesError](err); tooLarge {
		writeError(w, http.StatusRequestEntityTooLarge, "body_too_large", "the request body exceeds %d MiB", maxBody>>20)
	} else if err != nil {
		writeError(w, http.StatusBadRequest, "invalid_body", "cannot read the request body: %v", err)
	} else {
		_ = flow.SetReadDeadline(time.Time{}) // an expired deadline would cancel a long generation
	}
	return body, err == nil
}

// score tokenizes the prompt and queries the index.
func (p *Proxy) score(r *http.Request, body []byte, f fields, m model) request {
	req := request{body: body, tokens: len(body) / bytesPerToken, basis: basisNoPrompt}
	tokens, err := p.tokenize(r, f, m.targets)
	if errors.Is(err, errNoPrompt) || r.Context().Err() != nil {
		return req
	}
	if err != nil {
		p.warn("cannot tokenize; routing by load", "error", err)
		req.basis = basisTokenizer
		return req
	}
	req.tokens = len(tokens)
	ctx, cancel := context.WithTimeout(r.Context(), 2*p.cfg.IndexTimeout)
	defer cancel()
	scores, err := p.index.Query(ctx, client.Query{
		Model: m.base, Group: p.cfg.Group, Lora: cmp.Or(m.lora, f.text("lora_path")), Salt: f.text("cache_salt"),
		Tokens: tokens[:len(tokens)-1], // engines always compute the last token
	})
	if err != nil {
		if r.Context().Err() == nil {
			p.warn("cannot query the index; routing by load", "error", err)
		}
		req.basis = basisIndex
		return req
	}
	req.scores, req.basis = scores.Instances, basisCache
	if scores.Partial {
		req.basis = basisPartial
	} else if scores.Stale {
		req.basis = basisStale
	}
	return req
}

// cached returns the tokens that t holds in any tier, and their value to the picker. The
// index reports lower tiers per worker, so they count for the worker's best device rank.
func (r *request) cached(t *target) (tokens, credit int) {
	s := r.scores[t.worker]
	device, listed := s.DP[t.rankKey]
	if !listed || device < s.GPU {
		return int(device), int(device)
	}
	return int(s.Disk), int(float64(device) + hostCredit*float64(s.CPU-s.GPU) + diskCredit*float64(s.Disk-s.CPU))
}

// preferred returns the untried targets, without recently failed engines if others remain.
func preferred(targets []*target, tried map[*engine]bool) []*target {
	var healthy, avoided []*target
	for _, t := range targets {
		switch {
		case tried[t.engine]:
		case t.engine.avoided():
			avoided = append(avoided, t)
		default:
			healthy = append(healthy, t)
		}
	}
	if len(healthy) == 0 {
		return avoided
	}
	return healthy
}

// book picks one of the targets. The caller must call release when the request ends.
func (p *Proxy) book(req *request, targets []*target) (t *target, release func()) {
	candidates := make([]picker.Candidate, len(targets))
	for i, t := range targets {
		_, credit := req.cached(t)
		candidates[i] = picker.Candidate{Load: t.load, Cached: credit}
	}
	p.loads.Lock()
	defer p.loads.Unlock()
	booking := picker.Pick(req.tokens, candidates)
	p.metrics.inFlight.Inc()
	return targets[booking.Index], func() {
		p.loads.Lock()
		defer p.loads.Unlock()
		booking.Release()
		p.metrics.inFlight.Dec()
	}
}
