package routing

import (
	"bytes"
	"context"
	"net/http"
	"slices"
	"strings"

	"github.com/kvcluster/kvcluster/router/routing/budget"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/scan"
)

// Every request body is screened, on every route, for fields that a client must not send (scan.Screen). A body
// that cannot be screened is refused.

// encodingHeaders say how a body is compressed. The first is SGLang's.
var encodingHeaders = []string{"x-body-compressed", "content-encoding"}

// peerHeaders name addresses, or ranks at such addresses, that llm-d's sidecar or SGLang would then call. The
// router removes these headers, because the sidecar's own allowlist is off by default. scan.Screen finds the
// fields of a body that have the same effect.
var peerHeaders = []string{
	"x-llm-d-prefiller-host-port", "x-prefiller-host-port",
	"x-llm-d-encoder-hosts-ports", "x-encoder-hosts-ports",
	"x-llm-d-kv-cache-source-host-port", "x-kv-cache-source-host-port",
	"x-llm-d-kv-cache-prefill-p2p-host-port", "x-llm-d-kv-cache-source-p2p-host-port",
	"x-data-parallel-host-port", "x-llm-d-prefiller-data-parallel-rank",
	"x-override-bootstrap-host", "x-override-bootstrap-port", "x-override-bootstrap-room", "x-sgl-supernode-peer",
	"x-override-disagg-prefill-dp-rank",
}

// rankOverrideHeader is removed because SGLang would prefer it to the rank that the router has booked.
const rankOverrideHeader = "x-override-routed-dp-rank"

var (
	errWideBody = request.NewError(http.StatusUnsupportedMediaType, "unreadable_body",
		"the request body is in UTF-16 or UTF-32; send it in UTF-8")
	errCompressedStream = request.NewError(http.StatusUnsupportedMediaType, "unreadable_body",
		"this gateway cannot pass on a compressed request body; send it uncompressed")
	errFixedBody = request.NewError(http.StatusBadRequest, "extra_key_unsupported",
		"extra_key would not keep this prompt private behind this gateway; use cache_salt instead")
)

// encodingOf returns the body's encodings in lower case. An encoding that both headers name appears once.
func encodingOf(header func(name string) []string) string {
	var encodings []string
	for _, name := range encodingHeaders {
		if value := strings.ToLower(strings.Join(header(name), ", ")); value != "" && value != "identity" {
			encodings = append(encodings, value)
		}
	}
	return strings.Join(slices.Compact(encodings), ", ")
}

// admitBody screens a whole body, and adds a salt if the body has an extra_key. For a compressed body, a form or
// an empty body, it returns a view: the JSON that routing reads in the body's place. The view is nil if routing
// can read the body itself.
func (c *Call) admitBody(ctx context.Context, body *budget.Body) (view *budget.Body, refusal *request.Error) {
	memory := c.front.core.bodies
	body.Complete()
	content, held := body.Bytes()
	switch {
	case !held:
		return nil, budget.ErrSlowBody
	case len(content) == 0:
		return memory.ModelView(ctx, c.modelInURL())
	}
	var found scan.Screen
	var decoded *budget.Body
	compressed := c.isCompressed(content)
	if compressed {
		var whole bool
		decoded, whole, refusal = memory.Decode(ctx, c.encoding, content, &found)
		if refusal != nil {
			return nil, refusal
		}
		content = nil
		if whole {
			content, _ = decoded.Bytes() // only a body marked as sent is evicted
		}
	} else {
		_, _ = found.Write(content) // never fails
	}
	view, refusal = c.admitContent(ctx, body, content, compressed, &found)
	if refusal == nil && view == nil && !c.rewritten {
		return decoded, nil
	}
	if decoded != nil {
		decoded.Release()
	}
	return view, refusal
}

// isCompressed reports whether a body with these first bytes must be decoded. Like the engines, it ignores an
// encoding header on plain JSON. No known encoding begins with a brace.
func (c *Call) isCompressed(opening []byte) bool {
	return c.encoding != "" && !bytes.HasPrefix(opening, []byte("{"))
}

// admitContent is the part of admitBody after decoding. The content is nil if there was no memory for the decoded
// body.
func (c *Call) admitContent(ctx context.Context, body *budget.Body, content []byte, compressed bool, found *scan.Screen) (*budget.Body, *request.Error) {
	isForm := strings.HasPrefix(strings.ToLower(c.contentType), "multipart/")
	if refusal := c.refusalFor(found.Findings); refusal != nil {
		return nil, refusal
	}
	c.bodyPriority = found.Priority
	isPlain := !isForm && !found.ExtraKey
	mayBeCapped := compressed && c.exceedsPriority(found.Priority)
	mayChange := mayBeCapped || compressed && c.route == request.GeneratePath
	switch {
	case content == nil && mayBeCapped:
		return nil, budget.ErrOverloaded
	case isPlain && mayChange && content != nil: // capPriority and addMembers need the plain JSON
		return nil, c.rewrite(body, bytes.Clone(content))
	case isPlain:
		return nil, nil
	case content == nil:
		return nil, budget.ErrOverloaded
	case found.ExtraKey:
		return nil, c.salt(body, content)
	}
	if err := found.Form(c.contentType, content); err != nil {
		return nil, request.NewError(http.StatusBadRequest, "unreadable_body", "cannot read the multipart body: %.200q; check its boundary", err)
	}
	if refusal := c.refusalFor(found.Findings); refusal != nil {
		return nil, refusal
	}
	return c.front.core.bodies.ModelView(ctx, budget.ModelInForm(c.contentType, content))
}

func (c *Call) refusalFor(found scan.Findings) *request.Error {
	switch {
	case found.Wide:
		return errWideBody
	case found.Peer != "" && !c.front.core.cfg.AllowSidecarHeaders:
		return request.NewError(http.StatusForbidden, "peer_not_allowed",
			"%s could make the engine call a peer; remove it, or start the router with --allow-sidecar-headers if all its clients are trusted", found.Peer)
	}
	return nil
}

// salt gives the body a cache_salt that is derived from its extra_key. SGLang's events name a prompt's cache_salt
// but not its extra_key, so without the salt the index would show the prompt to every client.
func (c *Call) salt(body *budget.Body, content []byte) *request.Error {
	if c.route == "" { // a gateway that passes no path on also ignores a changed body
		return errFixedBody
	}
	salted, err := request.SaltExtraKey(content)
	if err != nil {
		return request.NewError(http.StatusBadRequest, "invalid_body", "cannot read a request body with an extra_key: %.200q; correct it, or use cache_salt instead", err)
	}
	return c.rewrite(body, salted)
}

func (c *Call) rewrite(body *budget.Body, content []byte) *request.Error {
	c.rewritten = true
	return body.Replace(content)
}

// Rewritten reports whether Route or Next has replaced the body by another, uncompressed one.
func (c *Call) Rewritten() bool { return c.rewritten }

// AdmitChunk screens a chunk of a body that a gateway streams to the engine after routing. The chunk that
// completes a forbidden field is refused, so the engine never receives such a request whole.
func (c *Call) AdmitChunk(chunk []byte) *request.Error {
	if len(chunk) == 0 {
		return nil
	}
	if c.passing == nil {
		if c.isCompressed(chunk) {
			return errCompressedStream
		}
		c.passing = new(scan.Screen)
	}
	_, _ = c.passing.Write(chunk) // never fails
	if c.passing.ExtraKey {
		return errFixedBody
	}
	if c.exceedsPriority(c.passing.Priority) {
		return errFixedPriority
	}
	return c.refusalFor(c.passing.Findings)
}

// HeadersToRemove returns the lower-case names of the request headers that must not reach the engine.
func (c *Call) HeadersToRemove() []string {
	names := append([]string{rankOverrideHeader}, c.priorityHeaders...)
	if !c.front.core.cfg.AllowSidecarHeaders {
		names = append(names, peerHeaders...)
	}
	if c.rewritten {
		names = append(names, encodingHeaders...)
	}
	return names
}
