package routing

import (
	"context"
	"crypto/subtle"
	"net/http"
	"net/url"

	"github.com/kvcluster/kvcluster/router/auth"
)

// A client learns no more from a router than from its engine. A prediction tells how much of a guessed prompt another
// client has sent, and an engine's address leads to its event port, which publishes every prompt.
//
// The proxy sees the engine's response itself. The picker has only its caller's word for it, and any host that reaches
// the picker's port can be that caller. So the picker asks the engine about the client's key before it believes a report.

// The headers that describe a routing decision.
const (
	basisHeader     = "X-Kvcluster-Basis"
	workerHeader    = "X-Kvcluster-Worker"
	rankHeader      = "X-Kvcluster-Rank"
	predictedHeader = "X-Kvcluster-Predicted-Tokens"
	doubtHeader     = "X-Kvcluster-Doubt"
)

// keyCheck is what an attempt's engine has told the picker about the client's key.
type keyCheck int

const (
	keyNotAsked   keyCheck = iota
	keyAccepted            // or the engine needs none, or the gateway authenticates clients
	keyUnanswered          // the engine has a fault, so a report of one is plausible
	keyRejected            // the engine would not have served the request, so the report counts for nothing
)

// MarkLocal says that the client is on this machine, where it may query the index anyway.
func (c *Call) MarkLocal() { c.local = true }

// CheckReporter asks the attempt's engine whether it accepts the client's key. The picker must call it before it
// passes on anything that a gateway reports about the response. Only the first call for an attempt asks the
// engine.
func (c *Call) CheckReporter(ctx context.Context, attempt *Attempt) {
	if attempt.key != keyNotAsked {
		return
	}
	attempt.key = keyAccepted
	if c.front.cfg.GatewayAuth || c.knownToPass(attempt) {
		return
	}
	switch c.front.checkKey(ctx, attempt.target.Engine, c.authorization) {
	case nil:
	case errKeyUnchecked:
		attempt.key = keyUnanswered
	default:
		attempt.key = keyRejected
	}
}

// knownToPass reports whether the router's own read of the engine's model list has shown that the client's key
// passes: that read had the same key, or needed none. The response then waits for no further call.
func (c *Call) knownToPass(attempt *Attempt) bool {
	core := c.front.core
	own := core.EngineAuthorization()
	sameOrNone := own == "" || subtle.ConstantTimeCompare([]byte(own), []byte(c.authorization)) == 1
	return sameOrNone && core.scheduler.Listed(attempt.booking)
}

// Responded calls Attempt.Responded. It returns those headers about the decision that the client may see, and none
// unless an engine has accepted the client.
func (c *Call) Responded(attempt *Attempt, status int) http.Header {
	headers := attempt.Responded(status)
	accepted := status == http.StatusSwitchingProtocols || status/100 == 2
	showsDecision := c.listed && c.method != http.MethodOptions && !c.ListsModels()
	if !accepted || !showsDecision {
		return nil
	}
	if attempt.key == keyRejected {
		c.front.core.warn("ignoring a reported success, because the engine rejects the client's key; if the gateway adds the engines' key, set --gateway-auth")
	}
	if c.front.cfg.Gateway && attempt.key != keyAccepted {
		return nil
	}
	if !c.local && !c.front.core.cfg.PublicRouting {
		attempt.hideFromRemoteClient(headers)
	}
	return headers
}

// hideFromRemoteClient removes from the headers what the attempt's engine would not tell.
func (a *Attempt) hideFromRemoteClient(headers http.Header) {
	t := a.target
	if !t.Engine.Usage(a.route.path).StatesCached.Load() {
		headers.Del(predictedHeader)
		headers.Del(doubtHeader)
	}
	switch {
	case headers[workerHeader] == nil:
	case t.WorkerDigest != "":
		headers.Set(workerHeader, url.PathEscape(t.WorkerDigest))
	case auth.NamesAnAddress(t.Worker, t.Engine.URL.String()): // its node has no key for a digest, or is of release 1.2
		headers.Del(workerHeader)
	}
}
