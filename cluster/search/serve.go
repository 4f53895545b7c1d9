package search

import (
	"context"
	"fmt"

	"github.com/kvcluster/kvcluster/indexer"
)

const (
	// maxIdleServers limits the index readers that are pooled for incoming RPCs.
	maxIdleServers = 64
	// maxQuickRequest is the size in bytes, about 8,000 hashes, up to which a read may delay the peer's next messages.
	maxQuickRequest = 64 << 10
)

// server holds the reusable state for one incoming RPC. The handler owns it until release.
type server struct {
	reader  indexer.Reader
	scratch *scratch
	req     readRequest
	resp    readResponse
	paths   []uint64 // scratch space of knownPath
	update  []byte   // scratch space for the changes of a top, whose size is unknown beforehand
}

// serve handles a read RPC (rule Q2). If this node is behind the requester's map index, it waits until
// the RPC's deadline. If it is ahead, it uses its own shard map and returns the index that the requester needs.
func (s *Search) serve(ctx context.Context, peer string, request []byte) ([]byte, error) {
	return s.serveRead(ctx, peer, request, nil)
}

func (s *Search) serveWithTop(ctx context.Context, peer string, request []byte) ([]byte, error) {
	base, request := decodeTopPosition(request)
	return s.serveRead(ctx, peer, request, &base)
}

// serveRead sends the changes of this node's top too, unless base is nil.
func (s *Search) serveRead(ctx context.Context, peer string, request []byte, base *topPosition) ([]byte, error) {
	x := s.server()
	defer s.release(x)
	if err := decodeRequest(request, &x.req); err != nil {
		s.count.served.Add(1)
		s.count.malformed.Add(1)
		return nil, fmt.Errorf("read for %s: %w", peer, err)
	}
	if err := s.catchUp(ctx, x.req.index); err != nil {
		count := s.countersFor(x.req.uncounted)
		count.served.Add(1)
		count.servedBehind.Add(1)
		return nil, fmt.Errorf("read for %s: %w", peer, err)
	}
	return s.respond(x, base), nil
}

// serveQuickly is the non-blocking handler. It serves a score, which takes microseconds, if this node has
// reached the requester's map index. It leaves all other requests to serve.
func (s *Search) serveQuickly(_ string, request []byte) (response []byte, ok bool) {
	return s.serveReadQuickly(request, nil)
}

func (s *Search) serveQuicklyWithTop(_ string, request []byte) (response []byte, ok bool) {
	base, request := decodeTopPosition(request)
	return s.serveReadQuickly(request, &base)
}

func (s *Search) serveReadQuickly(request []byte, base *topPosition) (response []byte, ok bool) {
	if len(request) > maxQuickRequest {
		return nil, false
	}
	x := s.server()
	defer s.release(x)
	if decodeRequest(request, &x.req) != nil || x.req.kind != kindScore || s.deps.View().Index < x.req.index {
		return nil, false
	}
	if x.req.sequence { // the first one below a system prompt indexes all its conversations
		return nil, false
	}
	return s.respond(x, base), true
}

// respond executes x.req and returns the encoded response.
func (s *Search) respond(x *server, base *topPosition) []byte {
	count := s.countersFor(x.req.uncounted)
	count.served.Add(1)
	x.resp.paused = s.anyPaused(&x.req)
	s.read(x.reader, x.scratch, &x.req, &x.resp)
	if x.resp.status != statusOK {
		count.servedNotOwner.Add(1)
	} else if x.resp.except == x.req.except { // otherwise the requester needs the shard map too
		x.resp.index = s.horizonAt(x.resp.index).slots
	}
	estimate := 128 + 8*len(x.resp.path) + len(x.resp.states) + 8*len(x.resp.scores.Scores)
	x.update = x.update[:0]
	if base != nil {
		t := s.offerTop(x)
		x.update = appendTopUpdate(x.update, t, *base, s.lease.now())
	}
	response := append(make([]byte, 0, len(x.update)+estimate), x.update...)
	return appendResponse(response, x.req.kind, &x.resp)
}

func (s *Search) server() *server {
	select {
	case x := <-s.servers:
		return x
	default:
		return &server{reader: s.deps.Index.NewReader(), scratch: new(scratch)}
	}
}

func (s *Search) release(x *server) {
	select {
	case s.servers <- x:
	default:
		x.reader.Close()
	}
}
