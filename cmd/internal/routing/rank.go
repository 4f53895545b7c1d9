package routing

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/routing/policy"
)

// A failure may be the request's fault, and silence may be a long generation. Neither ejects a
// rank: they start a test, in which the rank must generate one token.
const (
	// missesToTest requests in a row without output start the test. From missesToHold on, the rank
	// gets no requests until the test ends.
	missesToTest, missesToHold = 2, 3
	// errorsToEject different requests in a row eject a rank whose test is inconclusive.
	errorsToEject = 3
	// The probe intervals without output after which a rank with requests in flight is tested.
	streamSilence, responseSilence = 5, 15
	maxTestResponse                = 1 << 20
)

// rankState is what the core knows about a rank. It outlives changes of the fleet and a new
// registration, so that requests in flight keep counting. Core.mu guards all but progress.
type rankState struct {
	// Every decision reads the fields from share.failureRate to the start of load.
	share    share
	wellWith *engine // set only while its health and that engine's are both well
	load     policy.Load
	health   health // worsen it only through ailing

	generations, streams int           // in flight; streams are those whose output is visible as it comes
	waitingSince         time.Duration // since when there have been generations
	progress             moment        // its last output

	misses, errors   int   // in a row; errors are the different requests that it failed
	cause            error // of the last miss
	generationFailed bool  // then only a generation proves it healthy
	testing          bool
	used             time.Duration // see keepUnlisted

	traffic      traffic
	statesCached bool // a response has stated its cached tokens
}

// outLocked returns why a rank receives no requests and the error behind it, or empty strings.
func (t *target) outLocked(now time.Duration) (reason, cause string) {
	switch h, server := &t.state.health, &t.engine.health; {
	case t.draining:
		return reasonDraining, ""
	case server.out != "":
		return server.out, server.cause
	case h.out != "":
		return h.out, h.cause
	case t.streamErr != "":
		return reasonStream, t.streamErr
	case h.refusals > 0 && h.standing(now) == paced:
		return reasonRefusing, ""
	}
	return "", ""
}

// replaced forgets the faults and the speed of the engine that served the rank before.
func (s *rankState) replaced() {
	s.health, s.share, s.statesCached = health{}, share{}, false
	s.load.Forget()
	s.cleared()
}

func (s *rankState) cleared() { s.misses, s.errors, s.cause, s.generationFailed = 0, 0, nil, false }

// servedLocked records a successful response.
func (c *Core) servedLocked(t *target, generation bool) {
	s := t.state
	if !generation && s.generationFailed {
		return
	}
	s.cleared()
	s.share.served()
	if s.health.succeeded(); s.health.out == reasonStalled {
		c.restoreLocked(t)
	}
}

// missedLocked records a request that got a server error or no output.
func (c *Core) missedLocked(t *target, generation bool, cause error) {
	s := t.state
	s.misses, s.cause, s.generationFailed = s.misses+1, cause, s.generationFailed || generation
	if s.misses >= missesToTest && s.health.out == "" {
		c.testLocked(t)
	}
	if s.misses >= missesToHold && s.testing {
		s.ailing().doubt(c.now())
	}
}

// superviseRankLocked tests a rank that has been silent for long, or whose ejection is over.
func (c *Core) superviseRankLocked(t *target, now time.Duration) {
	s, silence := t.state, responseSilence*c.cfg.ProbeInterval
	if s.streams > 0 {
		silence = streamSilence * c.cfg.ProbeInterval
	}
	if s.health.out != "" && now >= s.health.outUntil || s.health.out == "" && s.generations > 0 && now-max(s.waitingSince, s.progress.get()) >= silence {
		c.testLocked(t)
	}
}

// testLocked starts a test, unless the engine's own probes already keep the rank out.
func (c *Core) testLocked(t *target) {
	s, e, began := t.state, t.engine, c.now()
	if s.testing || e.health.out != "" || e.ctx.Err() != nil {
		return
	}
	s.testing = true
	s.ailing().doubt(began + c.cfg.ProbeTimeout)
	c.running.Go(func() {
		status, err := c.generate(t)
		c.mu.Lock()
		defer c.mu.Unlock()
		s.testing, s.health.doubtAt, s.waitingSince = false, 0, c.now()
		dial, _ := errors.AsType[*net.OpError](err)
		switch {
		case e.ctx.Err() != nil || e.health.out != "":
		case dial != nil && dial.Op == "dial":
			c.ejectLocked(e, reasonUnreachable, err)
		case errors.Is(err, context.DeadlineExceeded):
			if s.progress.get() <= began { // otherwise it is only busy
				c.ejectRankLocked(t, reasonStalled, errors.New("no output, and no token for a probe"))
			}
		case err != nil:
			c.ejectRankLocked(t, reasonErrors, err)
		case serverError(status):
			c.ejectRankLocked(t, reasonErrors, fmt.Errorf("HTTP %d", status))
		case status == http.StatusOK:
			s.cleared()
			c.restoreLocked(t)
		// The test is inconclusive: the engine is full, lacks the route or needs a key.
		case s.health.out != "":
			s.errors = min(s.errors, errorsToEject-1)
			c.restoreLocked(t)
		case s.errors >= errorsToEject:
			c.ejectRankLocked(t, reasonErrors, s.cause)
		}
	})
}

// serverError reports whether a status means that the engine failed at a request which it admitted.
func serverError(status int) bool {
	return status >= http.StatusInternalServerError && status != http.StatusNotImplemented && !Refusal(status)
}

// generate asks a rank for one token, and returns the status that the response or its body reports.
func (c *Core) generate(t *target) (status int, err error) {
	ctx, cancel := context.WithTimeout(t.engine.ctx, generateTimeouts*c.cfg.ProbeTimeout)
	defer cancel()
	name := t.engine.baseModel().ID
	if name == "" {
		name = t.model
	}
	body := strings.NewReader(`{"model":` + quote(name) + `,"prompt":"a","max_tokens":1}`)
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, t.engine.url.String()+CompletionsPath, body)
	if err != nil {
		return 0, err
	}
	for name, value := range map[string]string{"Content-Type": "application/json", "Authorization": c.EngineAuthorization(), RankHeader: t.rankHeader} {
		if value != "" {
			req.Header.Set(name, value)
		}
	}
	res, err := c.transport.RoundTrip(req)
	if err != nil {
		return 0, err
	}
	defer res.Body.Close()
	text, err := io.ReadAll(io.LimitReader(res.Body, maxTestResponse))
	var s scanner
	if s.write(text); res.StatusCode == http.StatusOK && s.status != 0 {
		return s.status, err
	}
	return res.StatusCode, err
}

// ejectRankLocked takes a rank out, or keeps it out for longer.
func (c *Core) ejectRankLocked(t *target, reason string, cause error) {
	h := t.state.ailing()
	wasOut := h.out != ""
	delay := h.eject(c.now(), c.cfg.ProbeInterval, reason, cause)
	if !wasOut {
		c.reportSoon()
		c.metrics.ejections.WithLabelValues(reason).Inc()
		c.log.Warn("engine is out of service", "engine", t.engine.url.String(), "reason", reason, "error", cause, "at_least", delay, "worker", t.worker, "rank", t.rank)
	}
}

func (c *Core) restoreLocked(t *target) {
	if h := &t.state.health; h.out != "" {
		h.restore(c.now())
		t.state.share = share{}
		c.log.Info("engine is back in service", "engine", t.engine.url.String(), "worker", t.worker, "rank", t.rank)
	}
}
